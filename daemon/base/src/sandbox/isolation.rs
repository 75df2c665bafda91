//! Takes a process's files and privileges away.

use anyhow::{Context as _, Result};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs};
use std::fs;

const NICENESS: i32 = 10;
/// Makes the kernel kill this process rather than a task when memory runs out.
const OOM_SCORE_ADJUSTMENT: &str = "1000";
/// The files that the C library's DNS resolver reads.
pub const RESOLVER_FILES: [&str; 3] = ["/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf"];

/// Changes to an empty root directory and drops all privileges. The new root contains only copies of `etc_files` and
/// the files that `populate` creates.
pub fn isolate_process(uid: u32, etc_files: &[&str], populate: impl FnOnce() -> Result<()>) -> Result<()> {
    // Ignore errors: neither the priority nor the OOM score affects security, and setting the priority fails if the
    // daemon's is already lower.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJUSTMENT);
    // Disable core dumps, which would contain credentials. The call fails only if they are already disabled.
    let _ = setrlimit(Resource::RLIMIT_CORE, 1, 1);

    let user = unprivileged_uid(uid);
    enter_empty_root(etc_files).context("cannot change the process's root directory")?;
    populate()?;
    if let Some(user) = user {
        setgroups(&[])?;
        setgid(Gid::from_raw(user))?;
        setuid(Uid::from_raw(user))?;
    }
    // Drop capabilities explicitly, because in a user namespace with a single UID the process is still root.
    let no_capabilities = CapabilitySet::empty();
    set_capabilities(
        None,
        CapabilitySets {
            effective: no_capabilities,
            permitted: no_capabilities,
            inheritable: no_capabilities,
        },
    )?;
    Ok(set_no_new_privs(true)?)
}

/// Changes the root to a tmpfs that is mounted nowhere, and so disappears with the process.
fn enter_empty_root(etc_files: &[&str]) -> Result<()> {
    let files = Vec::from_iter(etc_files.iter().map(|path| (path, fs::read(path).unwrap_or_default())));
    let tmpfs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&tmpfs, "mode", "755")?;
    fsconfig_create(&tmpfs)?;
    rustix::process::fchdir(fsmount(
        &tmpfs,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::MOUNT_ATTR_NOEXEC,
    )?)?;
    rustix::process::chroot(".")?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    fs::create_dir("/etc")?;
    Ok(files.into_iter().try_for_each(|(path, bytes)| fs::write(path, bytes))?)
}

/// Returns `user`, or `None` if there are no privileges to drop: the process is not root, or is root only in a user
/// namespace that does not map this UID.
pub(crate) fn unprivileged_uid(user: u32) -> Option<u32> {
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    (rustix::process::geteuid().is_root() && is_mapped(&map, user)).then_some(user)
}

/// Whether a user namespace maps a UID. Each line of `uid_map` has the first UID inside, the first UID outside, and
/// the length of the range.
fn is_mapped(map: &str, user: u32) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        matches!(numbers[..], [first, _, count] if (first..first + count).contains(&u64::from(user)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uid_may_be_unmapped_in_a_user_namespace() {
        assert!(is_mapped("         0          0 4294967295\n", 64_936));
        assert!(is_mapped("0 1000 1\n1 100000 65536\n", 64_936));
        assert!(!is_mapped("0 1000 1\n", 64_936) && !is_mapped("", 64_936));
    }
}
