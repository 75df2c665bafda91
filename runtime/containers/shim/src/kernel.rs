//! Probes for the kernel features that starting a container needs. Distributions backport features, so a version number says
//! little.

use std::io;

/// A feature that the kernel lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingFeature {
    /// A system call, with the version of Linux that introduced it.
    #[allow(missing_docs, reason = "the names say it")]
    SystemCall { name: &'static str, since: &'static str },
    /// The file system `overlay`.
    Overlay,
}

const SYSTEM_CALLS: [(libc::c_long, &str, &str); 6] = [
    (libc::SYS_open_tree, "open_tree", "5.2"),
    (libc::SYS_fsopen, "fsopen", "5.2"),
    (libc::SYS_clone3, "clone3", "5.3"),
    (libc::SYS_openat2, "openat2", "5.6"),
    (libc::SYS_close_range, "close_range", "5.9"),
    (libc::SYS_mount_setattr, "mount_setattr", "5.12"),
];

/// Tries each feature, which also loads the module of overlayfs.
pub fn missing_features() -> Vec<MissingFeature> {
    let missing = SYSTEM_CALLS.into_iter().filter(|(number, ..)| !has_system_call(*number));
    let missing = missing.map(|(_, name, since)| MissingFeature::SystemCall { name, since });
    missing.chain(lacks_overlay().then_some(MissingFeature::Overlay)).collect()
}

fn has_system_call(number: libc::c_long) -> bool {
    // SAFETY: each of the calls rejects these arguments, as an invalid pointer, range or size, before it does anything.
    let result = unsafe { libc::syscall(number, -1_isize, 0_usize, 0_usize, 0_usize, 0_usize) };
    result >= 0 || io::Error::last_os_error().raw_os_error() != Some(libc::ENOSYS)
}

fn lacks_overlay() -> bool {
    const FSOPEN_CLOEXEC: libc::c_uint = 1;
    // SAFETY: the name is a C string.
    let context = unsafe { libc::syscall(libc::SYS_fsopen, c"overlay".as_ptr(), FSOPEN_CLOEXEC) };
    if context < 0 {
        return io::Error::last_os_error().raw_os_error() == Some(libc::ENODEV);
    }
    // SAFETY: the descriptor is new, and nothing else has it.
    unsafe { libc::close(context as libc::c_int) };
    false
}
