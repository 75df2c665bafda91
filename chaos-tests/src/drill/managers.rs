//! Drills for managers that go back in time, or are far apart.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::machines::{WAIT_TIMEOUT, all_links};
use super::phases::DrillContext;
use super::{DEFAULT_LOAD, Load};
use crate::lab::Link;

/// A command takes several round trips, and may have to wait for an election.
pub(super) const DISTANT_LOAD: Load = Load { call_timeout: Duration::from_secs(15), ..DEFAULT_LOAD };

/// Returns a manager's log to an earlier copy, and then makes the quorum depend on that manager.
pub fn manager_revert(ctx: &mut DrillContext<'_>) -> Result<()> {
    let [node, other] = [ctx.victims[0].clone(), ctx.victims[1].clone()];
    let cluster = ctx.cluster;
    let lab = cluster.lab()?;
    let state = lab.directory().join(&node).join("state");
    let member_id = || -> Result<String> {
        let marker = fs::read_to_string(state.join("raft.seat"))?;
        Ok(marker.split(' ').next().unwrap_or_default().to_owned())
    };

    lab.pause(&node)?;
    let copy = DirectoryCopy::read(state.join("raft"));
    lab.resume(&node)?;
    let copy = copy?;
    let old_id = member_id()?;
    ctx.note(&format!("the log of {node} is copied"));
    ctx.wait_for_successes(5)?;
    cluster.wait_until_healthy(WAIT_TIMEOUT)?;

    let since = ctx.record_fault(&format!("{node} loses power, and starts from the copy"));
    lab.kill(&node)?;
    copy.restore()?;
    lab.start(&node)?;
    cluster.wait_until(&format!("{node} has a new member ID"), WAIT_TIMEOUT, || {
        ensure!(member_id()? != old_id, "it still has {old_id}");
        Ok(())
    })?;
    cluster.wait_until_healthy(WAIT_TIMEOUT)?;
    ctx.measure_time("votes_again_after", ctx.now() - since, 10_000.0, 60_000.0);

    ctx.record_fault(&format!("the daemon of {other} is killed, so the quorum needs {node}"));
    lab.daemon_kill(&other)?;
    ctx.wait_for_successes(5)?;
    ctx.read_through(&node)?;
    ctx.count_restarts(&[node])
}

/// Puts all nodes on different continents.
pub fn distant_managers(ctx: &mut DrillContext<'_>) -> Result<()> {
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(300);
    const LINK: Link = Link { delay_us: 90_000, jitter_us: 30_000, loss: 100, duplicate: 0, rate: 0 };
    let cluster = ctx.cluster;
    let term = cluster.manager_view(&ctx.manager()?)?.term;

    let since =
        ctx.record_fault("for five minutes, every round trip takes 180 ms and 1% of all packets are lost");
    cluster.lab()?.links(&all_links(&cluster.nodes()?), LINK)?;
    cluster.wait_until("five minutes have passed", OBSERVATION_PERIOD * 2, || {
        ensure!(ctx.now() - since >= OBSERVATION_PERIOD);
        Ok(())
    })?;
    ctx.wait_for_in_flight();

    let mut writes = ctx.records("write");
    writes.retain(|write| write.ends_after(since));
    let is_delayed = writes.last().is_some_and(|write| write.elapsed > Duration::from_millis(100));
    ctx.expect(is_delayed, "writes are as fast as before: the fault was not injected");
    let failed = writes.iter().filter(|write| !write.ok).count();
    ctx.measure("writes_failed", failed as f64, "count", Some(0.0), Some(0.0));
    let elections = cluster.manager_view(&ctx.manager()?)?.term - term;
    ctx.measure("new_terms", elections as f64, "count", Some(2.0), Some(2.0));
    ctx.count_restarts(&[])
}

/// The files of a directory without subdirectories.
struct DirectoryCopy {
    directory: PathBuf,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl DirectoryCopy {
    fn read(directory: PathBuf) -> Result<Self> {
        let mut files = Vec::new();
        for entry in
            fs::read_dir(&directory).with_context(|| format!("cannot read {}", directory.display()))?
        {
            let path = entry?.path();
            let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            files.push((path, bytes));
        }
        Ok(Self { directory, files })
    }

    fn restore(&self) -> Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            fs::remove_file(entry?.path())?;
        }
        for (path, bytes) in &self.files {
            fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}
