//! Backup repositories. Their contents and the responses of S3 servers are untrusted, so only a confined child process
//! parses them. The daemon reads and writes the files of volumes, and performs the child's requests to other nodes.

pub mod child;
mod directories;
mod files;
mod process;
mod protocol;
pub mod repository;
pub mod resolve;
pub mod store;
mod store_client;

pub use process::DamagedRepository;
pub use repository::{Access, NewSnapshot, Progress, Repository};
