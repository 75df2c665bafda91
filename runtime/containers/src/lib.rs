//! The containers of one machine: their images, volumes, devices and files, and their processes.
//!
//! The input is an image name and a [`ContainerRequest`](executor::ContainerRequest); the output is running
//! containers with their events, logs and exit codes. Scheduling, cluster state and connections to other nodes are
//! out of scope: the daemon in `node/` injects what depends on them, such as [`BlobPeers`](image::BlobPeers).
//!
//! The crate also has other machine-local helpers: atomic file writes, the clock, timestamp formatting, and hostname
//! resolution.

pub mod cdi;
pub mod disk;
pub mod executor;
pub mod host_path;
pub mod image;
pub mod layer_tree;
pub mod memory;
pub mod name_service;
pub mod rfc3339;
pub mod upload;
pub mod volume;

pub use rswarm_system::{files, wall_clock};
