//! What the daemon's agent, manager and API share: the configuration, the node's identity, calls between nodes, and the
//! services of this machine.

pub mod activity;
pub mod address;
pub mod audit_queue;
pub mod authentication;
pub mod background;
pub mod backups;
pub mod blobs;
pub mod builds;
pub mod clock;
pub mod config;
pub mod doctor;
pub mod failpoint;
pub mod gateway;
pub mod handover;
pub mod host;
pub mod host_certificates;
pub mod identity;
pub mod idle_memory;
pub mod image_namespace;
pub mod machine;
pub mod machine_load;
pub mod overlay;
pub mod registry_credentials;
pub mod rpc;
pub mod sandbox;
pub mod sockets;
pub mod supervisor;
pub mod task_sockets;
pub mod telemetry;
pub mod timer;
mod unix_accounts;
pub mod uploads;
pub mod volume_wire;
