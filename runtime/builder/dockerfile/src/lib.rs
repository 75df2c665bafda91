//! Parses Dockerfiles and `.dockerignore` files, and plans builds, following BuildKit's Dockerfile frontend. The crate
//! does no I/O, and all of its input is untrusted.

mod chmod;
mod diagnostic;
mod expand;
mod git;
pub mod glob;
mod graph;
mod ignore;
mod limits;
mod parse;
mod path;
mod plan;

pub use chmod::Chmod;
pub use git::GitUrl;
pub use graph::*;
pub use ignore::IgnoreRules;
pub use limits::DOCKERFILE_BYTES_MAX;
pub use parse::describe_invisible_character;
pub use plan::{apply_changes, plan};
