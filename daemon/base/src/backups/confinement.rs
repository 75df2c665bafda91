//! Sandboxes a backup process. It keeps no privileges, sees no files except copies of the DNS resolver's configuration,
//! and can open network connections only if its repository is in S3. The child processes of Git syncs are sandboxed
//! with the same functions.

use crate::gateway::process::unprivileged_uid;
use crate::gateway::sandbox::{allow, apply_seccomp_with, argument_equals};
use anyhow::{Context as _, Result};
use nix::libc;
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fs;

/// The UID and GID of backup processes, which belong to no account.
const BACKUP_UID: u32 = 64_936;
const NICENESS: i32 = 10;
/// Makes the kernel kill a backup rather than a task when memory runs out.
const OOM_SCORE_ADJUSTMENT: &str = "1000";
const INHERITED_VARIABLES: &str = "ALL_PROXY HTTPS_PROXY HTTP_PROXY NO_PROXY all_proxy https_proxy http_proxy no_proxy \
    SSL_CERT_DIR SSL_CERT_FILE RSWARM_LAB_INTERNET";
/// The files that the C library's DNS resolver reads.
pub const RESOLVER_FILES: [&str; 3] = ["/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf"];
/// The system calls that the C library's DNS resolver needs in addition to the gateway's seccomp allowlist.
const NETWORK_SYSCALLS: &str = "newfstatat openat sendmmsg stat statx uname";
const FIONREAD: u64 = 0x541b;
/// The only `socketpair` type allowed, which is the one that Tokio uses. Datagram sockets are excluded because they
/// could be reconnected to abstract addresses.
pub const STREAM_PAIR: u64 = (libc::SOCK_STREAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) as u64;

/// Sandboxes the current process. Must be called before any threads are started.
pub(super) fn confine(needs_network: bool) -> Result<()> {
    isolate_process(BACKUP_UID, &RESOLVER_FILES, || Ok(()))?;
    apply_seccomp_with(if needs_network { network_rules() } else { Vec::new() }, true)
}

/// Returns the proxy and CA certificate environment variables that a child process inherits from the daemon.
pub fn inherited_variables() -> impl Iterator<Item = (&'static str, OsString)> {
    INHERITED_VARIABLES.split_whitespace().filter_map(|name| Some((name, std::env::var_os(name)?)))
}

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

/// The seccomp rules for a client of Internet servers.
pub fn network_rules() -> Vec<Value> {
    vec![
        allow(NETWORK_SYSCALLS, json!([])),
        allow("socket", argument_equals(0, libc::AF_INET as u64)),
        allow("socket", argument_equals(0, libc::AF_INET6 as u64)),
        allow("ioctl", argument_equals(1, FIONREAD)),
        allow("socketpair", argument_equals(1, STREAM_PAIR)),
    ]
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
