//! Files, archives, the clock and seccomp profiles. Both the CLI and the daemon need these, and they involve no
//! containers. The crate also compiles for macOS.

pub mod files;
pub mod manifest;
pub mod os_release;
pub mod paths;
pub mod platform;
pub mod seccomp;
pub mod tarball;
pub mod tree_usage;
pub mod wall_clock;
