//! The cgroups that limit the memory and threads of sandboxed processes.

use anyhow::{Context as _, Result};
use rswarm_shim::cgroup::{Cgroup, CgroupLayout, Limits};
use std::path::Path;
use std::time::Duration;

/// How long a cgroup may stay busy after its processes were killed.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Moves this process, which must be single-threaded, into a cgroup. The limits cover all processes in it.
pub fn enter_cgroup(path: &str, memory_bytes: Option<u64>, threads: u64) -> Result<()> {
    let cgroup = find(path).context("cgroups are not mounted")?;
    cgroup.create()?;
    let limits = Limits { memory_bytes, pids: Some(threads), ..Limits::default() };
    cgroup.apply_limits(&limits.without_unsupported(&cgroup.missing_controllers()))?;
    Ok(cgroup.add_current_process(false)?)
}

/// Kills the processes that remain in a cgroup, and removes it.
pub fn remove_cgroup(path: &str) {
    let Some(cgroup) = find(path) else { return };
    cgroup.kill();
    if let Err(error) = cgroup.remove(REMOVE_TIMEOUT) {
        tracing::debug!(%error, "cannot remove the cgroup {path}");
    }
}

fn find(path: &str) -> Option<Cgroup> {
    Some(Cgroup { layout: CgroupLayout::detect(Path::new("/sys/fs/cgroup"))?, path: path.to_owned() })
}
