//! Reads the selected parts of single commits from git servers over HTTPS, in memory and within fixed limits. Gitoxide
//! decodes packs and objects. Nothing here runs `git` or reads its configuration.

mod checkout;
mod client;
mod commit;
mod fetch;
mod files;
mod limits;
mod listing;
mod objects;
mod pack;
mod remote;
mod selection;
mod signers;
mod transport;
mod wire;

pub use checkout::{Placeholders, check_out};
pub use client::{Client, is_object_id};
pub use commit::Commit;
pub use fetch::{FetchError, fetch};
pub use limits::TooLarge;
pub use remote::{Head, Refs, Remote, Revision};
pub use selection::{Paths, ReadAhead, Selection};
pub use signers::AllowedSigners;

#[cfg(test)]
mod tests;
