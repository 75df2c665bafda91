//! The containers of one machine: their images, volumes, devices and files, and their processes.
//!
//! The name of an image and a [`ContainerRequest`](executor::ContainerRequest) go in; running containers, their
//! events, logs and exit codes come out. Deliberately absent are the decision what runs, the state of the
//! cluster, and connections to other nodes: the daemon in `node/` passes in what depends on them, such as its
//! [`Neighbours`](image::Neighbours).
//!
//! The crate also has other machine-local helpers: atomic file writes, the clock, timestamp formatting, and hostname
//! resolution.

pub mod cdi;
pub mod disk;
pub mod executor;
pub mod host_path;
pub mod image;
mod layer_tree;
pub mod memory;
pub mod name_service;
pub mod rfc3339;
pub mod upload;
pub mod volume;

pub use rswarm_system::{files, wall_clock};
