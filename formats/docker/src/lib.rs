//! Converts between the text formats that users and tools write and the model in `control`.
//!
//! Parsers take text, names and variables, and return objects with per-field diagnostics; renderers do the reverse. The
//! crate deliberately has no access to the disk, network, clock or environment, which `clippy.toml` enforces.

pub mod compose;
pub mod docker;
pub mod draft;
pub mod files;
pub mod named;
pub mod note;
pub mod short;
pub mod terminal;
