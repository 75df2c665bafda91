//! Drills for a manager's disk: corrupt, full or slow.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::machines::{LONG, expect_lead};
use super::phases::Scene;
use crate::lab::Disk;

/// Fills the leader's disk, and writes until its log needs more space.
pub fn disk_full(scene: &mut Scene<'_>) -> Result<()> {
    const WIDE: &str = "drill-wide";
    let leader = scene.victims[0].clone();
    expect_lead(scene, &leader)?;
    let (site, askable, manager) = (scene.site, scene.askable.clone(), scene.manager()?);
    site.act(&manager, &["service", "create", "--detach", "--name", WIDE, "--replicas", "0", "rswarm/demo"])?;
    let since = scene.harm(&format!("the disk of {leader}, the leader, is full"));
    site.lab()?.set_disk(&leader, Disk::Full)?;
    // The log always has a preallocated segment, so fill that with large entries.
    let wide: Vec<String> = ('A'..='H').map(|name| format!("{name}={}", "x".repeat(100_000))).collect();
    let mut number = 0;
    scene.site.until("a new leader is elected", LONG, || {
        number += 1;
        let number = format!("number={number}");
        let mut words = vec!["service", "update", "--detach", "--label-add", &number];
        words.extend(wide.iter().flat_map(|label| ["--label-add", label]));
        words.push(WIDE);
        // A request that is rejected during a leader change is retried.
        let _ = site.act(&manager, &words);
        let now = site.leader(&askable)?;
        ensure!(now != leader, "{leader} still leads after {number}");
        Ok(())
    })?;
    let took = scene.now() - since;
    scene.note(&format!("new leader after {took:.1?}"));
    scene.writable(since, 3_000.0, 15_000.0)?;
    let (report, tells) = (site.ask(&manager, &["status"])?, site.ask(&leader, &["status"])?);
    scene.expect(
        report.contains(&leader) && report.contains("no room"),
        format!("the status on {manager} does not report the full disk of {leader}"),
    );
    scene.expect(tells.contains("no room for its log"), format!("{leader} does not report its full disk"));
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])?;

    site.lab()?.set_disk(&leader, Disk::Well)?;
    let since = scene.now();
    scene.note("disk space is freed");
    scene.site.until(&format!("{leader} recovers"), LONG, || {
        let status = site.ask(&leader, &["status"])?;
        ensure!(!status.contains("no room"), "it still reports a full disk");
        Ok(())
    })?;
    site.whole(LONG)?;
    let took = scene.now() - since;
    scene.measure_time("whole_with_room", took, 5_000.0, 30_000.0);
    site.act(&manager, &["service", "rm", WIDE]).map(drop)
}

/// Slows a leader's disk down to a few writes a second.
pub fn disk_slow(scene: &mut Scene<'_>) -> Result<()> {
    const WRITES: u32 = 1;
    let leader = scene.victims[0].clone();
    expect_lead(scene, &leader)?;
    let (site, askable) = (scene.site, scene.askable.clone());
    let since =
        scene.harm(&format!("the disk of {leader}, the leader, is limited to {WRITES} write per second"));
    site.lab()?.set_disk(&leader, Disk::Slow(WRITES))?;
    scene.site.until("a new leader is elected", LONG, || {
        let now = site.leader(&askable)?;
        ensure!(now != leader, "{leader} still leads");
        Ok(())
    })?;
    let took = scene.now() - since;
    scene.measure_time("other_leads_after", took, 3_000.0, 30_000.0);
    scene.note(&format!("new leader after {took:.1?}"));
    scene.writable(since, 3_000.0, 15_000.0)?;
    // A slow follower must not delay the others.
    let since = scene.now();
    scene.flows(20)?;
    scene.write_times(since, 250.0, 2_000.0);
    let now = scene.leader()?;
    scene.expect(now != leader, format!("{leader} leads again although its disk is slow"));
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// Corrupts the middle of the newest log segment while its manager is powered off.
pub fn disk_corrupt(scene: &mut Scene<'_>) -> Result<()> {
    let node = scene.victims[0].clone();
    let since = scene.harm(&format!("{node} loses power, and the middle of its log is damaged"));
    scene.site.lab()?.kill(&node)?;
    let state = scene.site.lab()?.directory().join(&node).join("state");
    let (file, content) = newest_log(&state)?;
    let used = content.iter().rposition(|byte| *byte != 0).context("the log is empty")?;
    let mut damaged = content.clone();
    damaged[used / 2] ^= 0x40;
    fs::write(&file, damaged).with_context(|| format!("cannot write {}", file.display()))?;
    let log = scene.site.lab()?.node(&node).log();
    let said_before = fs::metadata(&log).map(|data| data.len()).unwrap_or(0) as usize;
    scene.site.lab()?.start(&node)?;
    // The manager may fail to start, or may not need the corrupt part; either way the others keep running.
    let site = scene.site;
    let report = scene.site.until(&format!("{node} reports its corrupt log"), LONG, || {
        let output = fs::read(&log).with_context(|| format!("cannot read {}", log.display()))?;
        let output = String::from_utf8_lossy(output.get(said_before..).unwrap_or_default()).into_owned();
        ensure!(output.contains("corrupt"), "it has not logged the corruption");
        Ok(())
    });
    if let Err(error) = report {
        scene.expect(false, format!("{error:#}"));
    }
    let mut refuses = false;
    scene.site.until(&format!("{node} runs or refuses to"), LONG, || {
        let status = site.lab()?.status()?.nodes.into_iter().find(|one| one.name == node);
        refuses = !status.is_some_and(|one| one.daemon.starts_with("running"));
        if refuses { Ok(()) } else { site.account(&node).map(drop) }
    })?;
    scene.note(&format!("{node} {}", if refuses { "refuses to run" } else { "runs" }));
    let writable = scene.writable(since, 2_000.0, 10_000.0);
    if refuses {
        // Restore the disk: rejoining with an empty disk is outside the scope of this drill.
        scene.site.lab()?.kill(&node)?;
        fs::write(&file, content).with_context(|| format!("cannot write {}", file.display()))?;
        scene.site.lab()?.start(&node)?;
    }
    writable?;
    scene.restarts(&[node])
}

/// The newest segment of the replicated log, and its content.
fn newest_log(state: &Path) -> Result<(PathBuf, Vec<u8>)> {
    let mut found: Vec<(std::time::SystemTime, PathBuf)> = Vec::new();
    let mut open = vec![state.join("raft")];
    while let Some(directory) = open.pop() {
        let entries =
            fs::read_dir(&directory).with_context(|| format!("cannot read {}", directory.display()))?;
        for entry in entries.flatten() {
            let path = entry.path();
            if path.is_dir() {
                open.push(path);
            } else if path.extension().is_some_and(|extension| extension == "wal") {
                found.push((entry.metadata()?.modified()?, path));
            }
        }
    }
    found.sort();
    for (_, path) in found.into_iter().rev() {
        let content = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        // Segments are preallocated.
        if content.iter().skip(4096).any(|byte| *byte != 0) {
            return Ok((path, content));
        }
    }
    anyhow::bail!("there is no log in {}: the fault was not injected", state.display())
}
