//! The Linux constants and types that seccomp filters use. They are defined here because clients also validate profiles
//! on other systems, whose C library lacks them or has different values. The values are the same on x86-64 and arm64.

pub const EPERM: u32 = 1;
pub const ENOSYS: u32 = 38;
pub const AF_ALG: u64 = 38;
/// The `clone` flags that create namespaces.
pub const CLONE_NAMESPACES: u64 = 0x7e02_0000;

#[cfg(target_os = "linux")]
pub use nix::libc::sock_filter;

/// A classic BPF instruction.
#[cfg(not(target_os = "linux"))]
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types, reason = "it has this name in Linux")]
pub struct sock_filter {
    pub code: u16,
    pub jt: u8,
    pub jf: u8,
    pub k: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::libc;

    #[test]
    fn the_constants_match_the_c_library() {
        assert_eq!((EPERM, ENOSYS, AF_ALG), (libc::EPERM as u32, libc::ENOSYS as u32, libc::AF_ALG as u64));
        let namespaces = libc::CLONE_NEWNS
            | libc::CLONE_NEWCGROUP
            | libc::CLONE_NEWUTS
            | libc::CLONE_NEWIPC
            | libc::CLONE_NEWUSER
            | libc::CLONE_NEWPID
            | libc::CLONE_NEWNET;
        assert_eq!(CLONE_NAMESPACES, namespaces as u64);
    }
}
