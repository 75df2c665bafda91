//! Drills for a manager's disk: corrupt, full or slow.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::machines::{WAIT_TIMEOUT, ensure_leader};
use super::phases::DrillContext;
use crate::lab::Disk;

/// Fills the leader's disk, and writes until its log needs more space.
pub fn disk_full(ctx: &mut DrillContext<'_>) -> Result<()> {
    const LARGE_SERVICE: &str = "drill-wide";
    let leader = ctx.victims[0].clone();
    ensure_leader(ctx, &leader)?;
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let manager = ctx.manager()?;
    cluster.execute(
        &manager,
        &["service", "create", "--detach", "--name", LARGE_SERVICE, "--replicas", "0", "rswarm/demo"],
    )?;
    let since = ctx.record_fault(&format!("the disk of {leader}, the leader, is full"));
    cluster.lab()?.set_disk(&leader, Disk::Full)?;
    // The log always has a preallocated segment, so fill that with large entries.
    let large_labels: Vec<String> =
        ('A'..='H').map(|name| format!("{name}={}", "x".repeat(100_000))).collect();
    let mut number = 0;
    ctx.cluster.wait_until("a new leader is elected", WAIT_TIMEOUT, || {
        number += 1;
        let number = format!("number={number}");
        let mut args = vec!["service", "update", "--detach", "--label-add", &number];
        args.extend(large_labels.iter().flat_map(|label| ["--label-add", label]));
        args.push(LARGE_SERVICE);
        // A request that is rejected during a leader change is retried.
        let _ = cluster.execute(&manager, &args);
        let now = cluster.leader(&query_managers)?;
        ensure!(now != leader, "{leader} still leads after {number}");
        Ok(())
    })?;
    let elapsed = ctx.now() - since;
    ctx.note(&format!("new leader after {elapsed:.1?}"));
    ctx.measure_write_outage(since, 3_000.0, 15_000.0)?;
    let report = cluster.query(&manager, &["status"])?;
    let leader_report = cluster.query(&leader, &["status"])?;
    ctx.expect(
        report.contains(&leader) && report.contains("no room"),
        format!("the status on {manager} does not report the full disk of {leader}"),
    );
    ctx.expect(
        leader_report.contains("no room for its log"),
        format!("{leader} does not report its full disk"),
    );
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])?;

    cluster.lab()?.set_disk(&leader, Disk::Healthy)?;
    let since = ctx.now();
    ctx.note("disk space is freed");
    ctx.cluster.wait_until(&format!("{leader} recovers"), WAIT_TIMEOUT, || {
        let status = cluster.query(&leader, &["status"])?;
        ensure!(!status.contains("no room"), "it still reports a full disk");
        Ok(())
    })?;
    cluster.wait_until_healthy(WAIT_TIMEOUT)?;
    let elapsed = ctx.now() - since;
    ctx.measure_time("whole_with_room", elapsed, 5_000.0, 30_000.0);
    cluster.execute(&manager, &["service", "rm", LARGE_SERVICE]).map(drop)
}

/// Slows a leader's disk down to a few writes a second.
pub fn disk_slow(ctx: &mut DrillContext<'_>) -> Result<()> {
    const WRITES_PER_SECOND: u32 = 1;
    let leader = ctx.victims[0].clone();
    ensure_leader(ctx, &leader)?;
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let since = ctx.record_fault(&format!(
        "the disk of {leader}, the leader, is limited to {WRITES_PER_SECOND} write per second"
    ));
    cluster.lab()?.set_disk(&leader, Disk::Slow(WRITES_PER_SECOND))?;
    ctx.cluster.wait_until("a new leader is elected", WAIT_TIMEOUT, || {
        let now = cluster.leader(&query_managers)?;
        ensure!(now != leader, "{leader} still leads");
        Ok(())
    })?;
    let elapsed = ctx.now() - since;
    ctx.measure_time("other_leads_after", elapsed, 3_000.0, 30_000.0);
    ctx.note(&format!("new leader after {elapsed:.1?}"));
    ctx.measure_write_outage(since, 3_000.0, 15_000.0)?;
    // A slow follower must not delay the others.
    let since = ctx.now();
    ctx.wait_for_successes(20)?;
    ctx.measure_write_latency(since, 250.0, 2_000.0);
    let now = ctx.leader()?;
    ctx.expect(now != leader, format!("{leader} leads again although its disk is slow"));
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Corrupts the middle of the newest log segment while its manager is powered off.
pub fn disk_corrupt(ctx: &mut DrillContext<'_>) -> Result<()> {
    let node = ctx.victims[0].clone();
    let since = ctx.record_fault(&format!("{node} loses power, and the middle of its log is damaged"));
    ctx.cluster.lab()?.kill(&node)?;
    let state = ctx.cluster.lab()?.directory().join(&node).join("state");
    let (file, content) = newest_log(&state)?;
    let used = content.iter().rposition(|byte| *byte != 0).context("the log is empty")?;
    let mut damaged = content.clone();
    damaged[used / 2] ^= 0x40;
    fs::write(&file, damaged).with_context(|| format!("cannot write {}", file.display()))?;
    let log = ctx.cluster.lab()?.node(&node).log();
    let log_offset = fs::metadata(&log).map(|data| data.len()).unwrap_or(0) as usize;
    ctx.cluster.lab()?.start(&node)?;
    // The manager may fail to start, or may not need the corrupt part; either way the others keep running.
    let cluster = ctx.cluster;
    let report = ctx.cluster.wait_until(&format!("{node} reports its corrupt log"), WAIT_TIMEOUT, || {
        let output = fs::read(&log).with_context(|| format!("cannot read {}", log.display()))?;
        let output = String::from_utf8_lossy(output.get(log_offset..).unwrap_or_default()).into_owned();
        ensure!(output.contains("corrupt"), "it has not logged the corruption");
        Ok(())
    });
    if let Err(error) = report {
        ctx.expect(false, format!("{error:#}"));
    }
    let mut has_exited = false;
    ctx.cluster.wait_until(&format!("{node} starts or exits"), WAIT_TIMEOUT, || {
        let status = cluster.lab()?.status()?.nodes.into_iter().find(|node_status| node_status.name == node);
        has_exited = !status.is_some_and(|node_status| node_status.daemon.starts_with("running"));
        if has_exited { Ok(()) } else { cluster.manager_view(&node).map(drop) }
    })?;
    ctx.note(&format!("{node} {}", if has_exited { "has exited" } else { "runs" }));
    let writable = ctx.measure_write_outage(since, 2_000.0, 10_000.0);
    if has_exited {
        // Restore the disk: rejoining with an empty disk is outside the scope of this drill.
        ctx.cluster.lab()?.kill(&node)?;
        fs::write(&file, content).with_context(|| format!("cannot write {}", file.display()))?;
        ctx.cluster.lab()?.start(&node)?;
    }
    writable?;
    ctx.count_restarts(&[node])
}

/// The newest segment of the replicated log, and its content.
fn newest_log(state: &Path) -> Result<(PathBuf, Vec<u8>)> {
    let mut log_files: Vec<(std::time::SystemTime, PathBuf)> = Vec::new();
    let mut pending = vec![state.join("raft")];
    while let Some(directory) = pending.pop() {
        let entries =
            fs::read_dir(&directory).with_context(|| format!("cannot read {}", directory.display()))?;
        for entry in entries.flatten() {
            let path = entry.path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "wal") {
                log_files.push((entry.metadata()?.modified()?, path));
            }
        }
    }
    log_files.sort();
    for (_, path) in log_files.into_iter().rev() {
        let content = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        // Segments are preallocated.
        if content.iter().skip(4096).any(|byte| *byte != 0) {
            return Ok((path, content));
        }
    }
    anyhow::bail!("there is no log in {}: the fault was not injected", state.display())
}
