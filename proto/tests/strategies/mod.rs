//! proptest strategies for every object of the model.

#[macro_use]
mod sample;
mod declared;
mod model;
mod state;
mod tables;

pub use sample::Sample;
