//! CPU pinning: one CPU for the proxy, and the others for everything else.

use anyhow::{Context, Result};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// The split of the CPUs between the proxy and everything else.
pub struct CpuSplit {
    all: CpuSet,
    proxy: CpuSet,
    others: CpuSet,
}

impl CpuSplit {
    /// Reserves the first CPU for the proxy. If there is only one, everything shares it.
    pub fn new() -> Result<Self> {
        let all = sched_getaffinity(Pid::from_raw(0)).context("cannot get the CPU affinity")?;
        let mut proxy = CpuSet::new();
        let mut others = CpuSet::new();
        let cpu_ids = (0..CpuSet::count()).filter(|number| all.is_set(*number).unwrap_or(false));
        for (index, number) in cpu_ids.enumerate() {
            if index == 0 { proxy.set(number)? } else { others.set(number)? }
        }
        if others == CpuSet::new() {
            others = proxy;
        }
        Ok(Self { all, proxy, others })
    }

    /// Calls `action` on the proxy's CPU. Processes that it starts inherit the affinity.
    pub fn on_proxy_cpu<T>(&self, action: impl FnOnce() -> T) -> Result<T> {
        self.with_affinity(&self.proxy, action)
    }

    /// Calls `action` on the other CPUs. Threads that it starts inherit the affinity.
    pub fn on_other_cpus<T>(&self, action: impl FnOnce() -> T) -> Result<T> {
        self.with_affinity(&self.others, action)
    }

    fn with_affinity<T>(&self, cpus: &CpuSet, action: impl FnOnce() -> T) -> Result<T> {
        let this = Pid::from_raw(0);
        sched_setaffinity(this, cpus).context("cannot set the CPU affinity")?;
        let result = action();
        sched_setaffinity(this, &self.all).context("cannot restore the CPU affinity")?;
        Ok(result)
    }
}
