//! Integration tests: the sans-IO logic, meshes on the loopback interface, kernel interfaces, and complete overlays.

mod forward;
#[path = "../hostile/mod.rs"]
mod hostile;
mod mesh;
mod namespaces;
mod overlay;
#[path = "../../src/testing.rs"]
mod testing;
