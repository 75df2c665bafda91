//! Converts Kubernetes objects to and from the model in `control`, without disk, network or clock.
//!
//! An object is [parsed](manifest), [prepared](prepare) for storage, and then [translated](translate) together with the
//! other objects of its namespace. [`status`] derives what clients read back from the cluster's state.

mod claims;
pub mod convert;
mod defaults;
pub mod diagnostic;
pub mod json;
pub mod kustomize;
pub mod manifest;
mod names;
pub mod object;
pub mod operation;
pub mod ownership;
pub mod patch;
mod pod_security;
mod prepare;
pub mod quantity;
mod quota;
pub mod resource;
pub mod schema;
pub mod selector;
pub mod status;
mod stored;
pub mod support;
pub mod sync;
pub mod translate;
mod validate;
pub mod write;

pub use prepare::{FieldValidation, prepare};
