//! Integration tests: scenarios and property tests that run the real control logic in a small simulated cluster.

/// Adds a line to a string.
macro_rules! say {
    ($out:expr, $($text:tt)*) => {
        writeln!($out, $($text)*).expect("a string takes everything")
    };
}

mod accounts;
mod autoscale;
mod backups;
mod behaviours;
mod blocking;
mod canary;
mod cron;
mod fallback;
mod file_objects;
mod host_access;
mod imports;
mod kubernetes;
mod namespaces;
mod ordered;
mod plans;
mod preemption;
mod projects;
mod properties;
mod quotas;
mod rollouts;
mod scenarios;
mod scheduled_stacks;
mod sets;
mod sync;
mod updates;
mod vocabulary;
mod volume_deletion;
mod volume_histories;
mod volume_scripts;
mod volume_switches;
mod why;
