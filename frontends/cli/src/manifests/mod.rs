//! `rswarm apply`, `delete` and `convert`: the commands for Kubernetes manifests. `rswarm_deploy::manifests` reads the
//! files and sends the objects.

pub mod apply;
pub mod convert;
pub mod delete;
mod frontend;
mod input_flags;
