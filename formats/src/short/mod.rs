//! The short forms in which Docker's users write values: `8080:80/udp`, `nofile=1024:4096`, `1m30s`. Each is a
//! function from text to a value of the model; its error is a message for the user, with an example.

mod amounts;
mod containers;
mod content_files;
pub mod glob;
mod limits;
mod moments;
mod mounts;
mod ports;
mod sizes;
mod splitting;

pub use amounts::{cpus, duration, parse_bytes, parse_cpus, parse_duration, rough};
pub use containers::{capability, device, host, host_address, host_address_text, label, ulimit, userns};
pub use content_files::{content_file, on_change, permission_bits};
pub use limits::{huge_pages, permille, rate, storage, swap};
pub use moments::{long_time, parse_moment, parse_moment_in, rfc3339};
pub(crate) use mounts::{ShortMount, scope};
pub use mounts::{mount, tmpfs, volume};
pub(crate) use ports::{host_ip, port_pairs, protocol};
pub use ports::{port, port_range};
pub use rswarm_control::csv::fields;
pub use sizes::{memory, size};
pub use splitting::split;
