//! Reads single commits from git servers over HTTPS, in memory and within fixed limits. Gitoxide decodes packs and
//! objects. Nothing here runs `git` or reads its configuration.

mod client;
mod commit;
mod files;
mod limits;
mod pack;
mod remote;
mod signers;
mod transport;
mod wire;

pub use client::{Client, is_object_id};
pub use commit::Commit;
pub use files::check_out;
pub use limits::TooLarge;
pub use remote::{Head, Refs, Remote, Revision};
pub use signers::AllowedSigners;

#[cfg(test)]
mod tests;
