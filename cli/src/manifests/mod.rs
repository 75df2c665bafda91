//! `rswarm apply`, `delete` and `convert`: the commands for Kubernetes manifests. The leader validates and translates
//! the objects; the client reads the files, and finds the lines that diagnostics refer to.

pub mod apply;
pub mod convert;
pub mod delete;
mod hooks;
mod input;
mod report;
mod writer;
