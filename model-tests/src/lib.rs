//! A cluster in one process, for tests of the control plane.

#![allow(missing_docs, reason = "only this package's tests use the crate")]

#[macro_use]
mod words;

pub mod image;
pub mod observation;
pub mod world;
