//! Host information that the daemon does not report.

use std::fs::read_to_string;

/// The kernel's release; empty if unknown.
pub(crate) fn kernel() -> String {
    read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

pub(crate) fn distribution() -> String {
    pretty_name(&read_to_string("/etc/os-release").unwrap_or_default()).unwrap_or_else(|| "Linux".into())
}

fn pretty_name(release: &str) -> Option<String> {
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(name.trim_matches('"').to_owned())
}

pub(crate) fn processors() -> u64 {
    std::thread::available_parallelism().map_or(1, |count| count.get() as u64)
}

/// The size of the memory in bytes; 0 if unknown.
pub(crate) fn memory_bytes() -> u64 {
    total(&read_to_string("/proc/meminfo").unwrap_or_default()).unwrap_or_default()
}

fn total(meminfo: &str) -> Option<u64> {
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
    fn names_and_amounts_are_found_among_others() {
        let release = "NAME=\"Debian\"\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n";
        assert_eq!(pretty_name(release).as_deref(), Some("Debian GNU/Linux 12"));
        assert_eq!(total("MemTotal:        2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
        assert_eq!((pretty_name(""), total("")), (None, None));
    }
}
