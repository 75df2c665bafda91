//! Host information that the daemon does not report.

use std::fs::read_to_string;

/// The kernel's release; empty if unknown.
pub(crate) fn kernel_release() -> String {
    read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

pub(crate) fn cpu_count() -> u64 {
    std::thread::available_parallelism().map_or(1, |count| count.get() as u64)
}

/// The host's total memory in bytes; 0 if unknown.
pub(crate) fn memory_bytes() -> u64 {
    parse_mem_total(&read_to_string("/proc/meminfo").unwrap_or_default()).unwrap_or_default()
}

/// The contents of `/proc/PID/status`; empty if the process has exited.
pub(crate) fn process_status(pid: u32) -> String {
    read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

fn parse_mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

pub(crate) fn cgroup_version() -> &'static str {
    if std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists() { "2" } else { "1" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_from_proc_files() {
        assert_eq!(parse_mem_total("MemTotal:        2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
        assert_eq!(parse_mem_total(""), None);
    }
}
