//! Code that a container's shim shares with the daemon: the protocol between them, and cgroups.
//!
//! The shim itself is the binary in this package: one small single-threaded process per container that starts it,
//! reaps it, writes its log and its exit record, and serves a socket, whether or not a daemon is running.

pub mod call_filter;
pub mod cgroup;
mod device_filter;
pub mod dial_filter;
pub mod huge_pages;
pub mod kernel;
pub mod protocol;
pub mod record;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

/// Rereads an open procfs or cgroup file from the start.
pub fn reread_file(file: &File, text: &mut Vec<u8>) -> io::Result<()> {
    let mut chunk = [0; 4096];
    text.clear();
    loop {
        match file.read_at(&mut chunk, text.len() as u64)? {
            0 => return Ok(()),
            count => text.extend_from_slice(&chunk[..count]),
        }
    }
}

/// Whether this process runs outside the initial user namespace. If so, it cannot create device nodes, set
/// `trusted.*` attributes or use unmapped IDs.
pub fn in_user_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    !map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Whether overlayfs supports `lowerdir+`, one option per layer (Linux 6.8 and later). Older kernels reject the mount
/// and log an error.
pub fn overlay_supports_lowerdir_append() -> bool {
    std::fs::read_to_string("/proc/sys/kernel/osrelease")
        .is_ok_and(|release| parse_kernel_version(&release) >= (6, 8))
}

/// The major and minor version of a kernel release such as `6.1.0-59-cloud-amd64`.
fn parse_kernel_version(release: &str) -> (u32, u32) {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map(|digits| digits.parse::<u32>().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

/// Sets whether core dumps of this process and its future children include their memory (`coredump_filter`).
pub fn include_memory_in_core_dumps(dumped: bool) -> std::io::Result<()> {
    const COREDUMP_FILTER_PATH: &str = "/proc/self/coredump_filter";
    const DUMP_ANON_PRIVATE: u32 = 1;
    let text = std::fs::read_to_string(COREDUMP_FILTER_PATH)?;
    let kinds = u32::from_str_radix(text.trim(), 16).map_err(std::io::Error::other)?;
    let kinds = if dumped { kinds | DUMP_ANON_PRIVATE } else { kinds & !DUMP_ANON_PRIVATE };
    std::fs::write(COREDUMP_FILTER_PATH, format!("{kinds:#x}"))
}

/// All Linux capabilities, without the `CAP_` prefix, in numeric order.
pub const ALL_CAPABILITIES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_as_numbers() {
        assert!(parse_kernel_version("6.1.0-59-cloud-amd64") < (6, 8));
        assert!(parse_kernel_version("6.10.3-arch1-1\n") >= (6, 8));
        assert!(parse_kernel_version("7.0-rc1") >= (6, 8));
        assert_eq!(parse_kernel_version(""), (0, 0));
    }
}
