//! Sandboxes a sync process, which gets either network access or a commit's files, and no privileges. The `confine_*`
//! functions must be called before any threads are started.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rswarm_base::sandbox::{
    RESOLVER_FILES, STREAM_PAIR, allow, apply_seccomp_with, argument_equals, enter_cgroup, isolate_process,
    network_rules,
};
use rswarm_git::Placeholders;
use rustix::event::{PollFd, PollFlags};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The UID and GID of sync processes, which belong to no account.
const SYNC_UID: u32 = 64_935;
/// The combined memory limit of all sync processes on a node, including their checkouts in tmpfs.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
const THREADS_MAX: u64 = 2_048;
const CHECKOUT_SYSCALLS: &str = "faccessat faccessat2 getcwd getdents64 geteuid getuid lstat newfstatat open openat pread64 readlink readlinkat \
    stat statx uname";

pub(super) fn enter_sync_cgroup(path: &str) -> Result<()> {
    enter_cgroup(path, Some(MEMORY_BYTES_MAX), THREADS_MAX)
}

pub(super) fn confine_to_network() -> Result<()> {
    isolate_process(SYNC_UID, &RESOLVER_FILES, || Ok(())).context("cannot confine the sync process")?;
    finish_confinement(network_rules())
}

/// Sandboxes the process with only a checkout of `files`, and returns the checkout's directory and placeholders. The
/// directory is named after the repository, which is the default name of a stack at its root.
pub(super) fn confine_to_checkout(files: Bytes, repository_name: &str) -> Result<(PathBuf, Placeholders)> {
    let root = Path::new("/").join(Path::new(repository_name).file_name().unwrap_or("repository".as_ref()));
    let mut placeholders = None;
    let populate = || {
        std::fs::create_dir_all(&root)?;
        placeholders = Some(rswarm_git::check_out(&files, &root)?);
        Ok(())
    };
    isolate_process(SYNC_UID, &[], populate).context("cannot check out the commit")?;
    let socket_pairs = allow("socketpair", argument_equals(1, STREAM_PAIR));
    finish_confinement(vec![allow(CHECKOUT_SYSCALLS, json!([])), socket_pairs])?;
    Ok((root, placeholders.context("the commit is not checked out")?))
}

fn finish_confinement(rules: Vec<Value>) -> Result<()> {
    apply_seccomp_with(rules, true)?;
    // Exit when the daemon closes the socket: it enforces the timeouts, so this process must not outlive it. `poll`
    // reports a hangup even with an empty event mask.
    std::thread::Builder::new().spawn(|| {
        let daemon = std::io::stdin();
        let mut watched = [PollFd::new(&daemon, PollFlags::empty())];
        let _ = rustix::io::retry_on_intr(|| rustix::event::poll(&mut watched, None));
        std::process::exit(1);
    })?;
    Ok(())
}
