//! Utilities for files, archives, listeners, the clock and seccomp profiles, which the CLI and the daemon share. They need no
//! container runtime, and the crate also compiles for macOS.

pub mod accept;
pub mod files;
pub mod manifest;
pub mod os_release;
pub mod paths;
pub mod platform;
pub mod seccomp;
pub mod selinux;
pub mod tarball;
pub mod tree_usage;
pub mod wall_clock;
