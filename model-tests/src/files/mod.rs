//! The files and request bodies that a step stands for. The world and the lab get the same text.

mod compose;
mod docker;
mod manifests;

pub use compose::{COMPOSE_FILE, backup_destination, project, volume_key};
pub use docker::{service_spec, volume};
pub use manifests::{EXTRA_KEY, FRONT, GUARDED, manifests};

use crate::image::PRIVATE_VALUE;

/// The port on which servers listen.
pub const PORT: u16 = 8000;
/// The program of health checks.
pub const CHECK: &str = "/check";
pub const SCHEDULE: &str = "*/2 * * * *";

/// The variables of a service's containers.
pub fn environment(service: &str) -> [(&'static str, &str); 2] {
    [("PRIVATE", PRIVATE_VALUE), ("SERVICE", service)]
}

/// The host of a service's HTTP route.
pub fn host(service: &str) -> String {
    format!("{}.test", service.replace(['/', '_'], "-"))
}
