//! Objects as `inspect` and `--format json` show them. The field names are those that tools for Docker expect,
//! and are stable: fields may be added, but not renamed or removed.

pub mod image;
pub mod node;

#[cfg(test)]
pub mod samples;

pub use rswarm_formats::docker::{file_object, network, service};
