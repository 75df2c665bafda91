//! The handlers of the gRPC services: they parse, propose and answer, in that order. Access is checked before
//! them (`rpc::access`), and rules are in `control::admission`, where they can be tested without a server.

mod backup;
mod certificates;
mod cluster_volumes;
pub mod containers;
mod contents;
pub mod control;
mod doctor;
mod dry_run;
mod events;
mod fan_out;
mod hidden;
mod image_digests;
mod images;
mod insight;
pub mod join;
pub mod local;
mod local_tasks;
mod logins;
mod logs;
mod pools;
pub mod port;
mod problems;
mod quorum;
mod quorum_recovery;
pub mod registries;
mod rotation;
mod set;
mod set_images;
mod set_volumes;
mod status;
mod tasks;
mod usage;
mod volume_import;
pub mod volumes;
mod watch;
