//! The short forms in which Docker's users write values: `8080:80/udp`, `nofile=1024:4096`, `1m30s`. Each is a
//! function from text to a value of the model; its error is a message for the user, with an example.

mod amounts;
mod canary;
mod containers;
mod file_references;
pub mod glob;
mod limits;
mod mounts;
mod pod_options;
mod ports;
mod sizes;
mod splitting;
mod timestamps;

pub use amounts::{format_cpus, format_duration, humanize_duration, parse_bytes, parse_cpus, parse_duration};
pub use canary::{parse_canary_replicas, parse_canary_weight};
pub use containers::{
    host_address_text, normalize_capability, parse_device, parse_extra_host, parse_host_address, parse_label,
    parse_ulimit, parse_userns,
};
pub use file_references::{on_change, parse_file_reference, parse_permission_bits};
pub use limits::{parse_device_rate, parse_huge_pages, parse_permille, parse_storage_size, parse_swap};
pub(crate) use mounts::{ShortMount, parse_scope};
pub use mounts::{mount, parse_tmpfs, parse_volume};
pub use pod_options::{parse_hook, parse_probe, parse_scratch};
pub(crate) use ports::{parse_host_ip, parse_protocol, port_pairs};
pub use ports::{port, port_range};
pub use rswarm_control::util::csv::split_fields;
pub use sizes::{format_memory, size};
pub use splitting::split;
pub use timestamps::{format_go_time, format_rfc3339, parse_time_ms, parse_time_ms_in};
