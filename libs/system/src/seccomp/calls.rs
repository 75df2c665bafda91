//! The system call numbers of each architecture that this machine can execute.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// A CPU architecture, with the identifiers that seccomp uses for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Architecture {
    /// The architecture's name in seccomp profiles.
    pub name: &'static str,
    /// The architecture's `AUDIT_ARCH_*` value in `seccomp_data`.
    pub audit: u32,
    /// The architecture's column in the system call table.
    column: usize,
}

/// This machine's architecture, then its 32-bit compatibility architecture.
#[cfg(target_arch = "x86_64")]
pub static ARCHITECTURES: [Architecture; 2] = [
    Architecture { name: "SCMP_ARCH_X86_64", audit: 0xc000_003e, column: 0 },
    Architecture { name: "SCMP_ARCH_X86", audit: 0x4000_0003, column: 1 },
];
#[cfg(target_arch = "aarch64")]
pub static ARCHITECTURES: [Architecture; 2] = [
    Architecture { name: "SCMP_ARCH_AARCH64", audit: 0xc000_00b7, column: 2 },
    Architecture { name: "SCMP_ARCH_ARM", audit: 0x4000_0028, column: 3 },
];

/// The name of this machine's architecture in the `arches` conditions of seccomp profiles.
pub const NATIVE_NAME: &str = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };

/// System calls from this number on are architecture-private or belong to another ABI.
pub const PRIVATE_SYSCALLS_START: u32 = 0xf_0000;

type Numbers = [Option<u32>; 4];

static CALLS: LazyLock<BTreeMap<&'static str, Numbers>> = LazyLock::new(|| {
    let line = |line: &'static str| {
        let mut columns = line.split(' ');
        let name = columns.next().unwrap_or_default();
        (name, std::array::from_fn(|_| columns.next()?.parse().ok()))
    };
    include_str!("calls.txt").lines().filter(|line| !line.starts_with('#')).map(line).collect()
});

impl Architecture {
    /// The number of a system call; `None` if the architecture does not have it.
    pub fn syscall_number(self, call: &str) -> Option<u32> {
        CALLS.get(call).and_then(|numbers| numbers[self.column])
    }
}

/// The number of a system call on the native architecture, for tests.
#[cfg(test)]
pub fn native_syscall_number(call: &str) -> u32 {
    ARCHITECTURES[0].syscall_number(call).unwrap_or_else(|| panic!("{call} is in the table"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::libc;

    #[test]
    fn the_table_agrees_with_the_c_library() {
        for (name, number) in [
            ("read", libc::SYS_read),
            ("clone3", libc::SYS_clone3),
            ("mount", libc::SYS_mount),
            ("newfstatat", libc::SYS_newfstatat),
            ("mseal", libc::SYS_mseal),
        ] {
            assert_eq!(i64::from(native_syscall_number(name)), number, "{name}");
        }
        assert_eq!(ARCHITECTURES[1].syscall_number("restart_syscall"), Some(0));
        assert_eq!(ARCHITECTURES[0].syscall_number("socketcall"), None);
    }
}
