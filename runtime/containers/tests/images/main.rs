//! Images: hostile layers, archives, and registries of all kinds in this process.

mod archives;
#[path = "../image_kit/mod.rs"]
mod image_kit;
mod layers;
mod profiles;
mod quirks;
mod registry;
mod store;
