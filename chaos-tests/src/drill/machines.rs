//! Drills for node, network and daemon failures.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::phases::{SERVICE, Scene};
use crate::lab::{Link, Power};

/// The timeout for changes that are normally quick.
pub(super) const LONG: Duration = Duration::from_secs(60);

/// Checks that the chosen node is still the leader, because the fault targets the leader.
pub(super) fn expect_lead(scene: &Scene<'_>, chosen: &str) -> Result<()> {
    let leader = scene.leader()?;
    ensure!(
        leader == chosen,
        "the leader changed from {chosen} to {leader} during setup: this machine is too busy, run the drill again"
    );
    Ok(())
}

/// Kills the leader's daemon.
pub fn leader_kill(scene: &mut Scene<'_>) -> Result<()> {
    let leader = scene.victims[0].clone();
    expect_lead(scene, &leader)?;
    let since = scene.harm(&format!("the daemon of {leader}, the leader, is killed"));
    scene.site.lab()?.daemon_kill(&leader)?;
    scene.writable(since, 1_000.0, 10_000.0)?;
    scene.failures(since, 0.0, 5.0);
    scene.restarts(&[])
}

/// Cuts a worker's power.
pub fn power_off(scene: &mut Scene<'_>) -> Result<()> {
    let worker = scene.victims[0].clone();
    let since = scene.harm(&format!("{worker} loses power"));
    scene.site.lab()?.kill(&worker)?;
    let until = scene.now();
    scene.replaced(std::slice::from_ref(&worker), since, 3_000.0, 30_000.0)?;
    scene.failures_beside_loss(since, until);
    scene.restarts(&[worker])
}

/// Freezes the leader.
pub fn leader_pause(scene: &mut Scene<'_>) -> Result<()> {
    // Longer than any lease, so that it wakes up as the leader of a past term.
    const FREEZE_DURATION: Duration = Duration::from_secs(3);
    let leader = scene.victims[0].clone();
    expect_lead(scene, &leader)?;
    let since = scene.harm(&format!("{leader}, the leader, is frozen"));
    scene.site.lab()?.pause(&leader)?;
    let stands = scene
        .site
        .lab()?
        .status()?
        .nodes
        .iter()
        .any(|node| node.name == leader && node.power == Power::Paused);
    scene.expect(stands, format!("{leader} is not frozen: the fault was not injected"));
    scene.writable(since, 1_000.0, 10_000.0)?;
    let successor = scene.leader()?;
    scene.expect(successor != leader, format!("{leader} is still the leader although it is frozen"));
    thread::sleep(FREEZE_DURATION.saturating_sub(scene.now() - since));
    scene.note(&format!("{leader} resumes"));
    scene.site.lab()?.resume(&leader)?;
    // Reads through this manager are checked as soon as it resumes, so it must not serve stale data.
    let site = scene.site;
    scene.site.until(&format!("{leader} learns of the new leader"), LONG, || {
        let _ = scene.read_through(&leader);
        let known = site.account(&leader)?.leader;
        ensure!(known.as_ref().is_some_and(|known| *known != leader), "it reports {known:?}");
        Ok(())
    })?;
    scene.read_through(&leader)?;
    scene.restarts(&[leader])
}

/// Cuts all links into the leader, and none out of it.
pub fn partition_one_way(scene: &mut Scene<'_>) -> Result<()> {
    let leader = scene.victims[0].clone();
    expect_lead(scene, &leader)?;
    let since = scene.harm(&format!("{leader}, the leader, can send but not receive"));
    for node in scene.site.nodes()?.iter().filter(|node| **node != leader) {
        scene.site.lab()?.cut(node, &leader)?;
    }
    scene.expect_cut(&scene.steady[0].clone(), &leader)?;
    scene.writable(since, 2_000.0, 15_000.0)?;
    let now = scene.leader()?;
    scene.expect(now != leader, format!("{leader} still leads"));
    scene.restarts(&[leader])
}

/// Cuts a worker off for a moment, several times.
pub fn node_flap(scene: &mut Scene<'_>) -> Result<()> {
    const OUTAGE_DURATION: Duration = Duration::from_millis(800);
    let (worker, other) = (scene.victims[0].clone(), scene.steady[0].clone());
    let before = scene.site.tasks(&scene.askable, SERVICE)?;
    let mut longest = Duration::ZERO;
    for _ in 0..5 {
        let since = scene.harm(&format!("{worker} becomes unreachable"));
        scene.site.lab()?.partition(&[vec![worker.clone()]])?;
        scene.expect_cut(&other, &worker)?;
        thread::sleep(OUTAGE_DURATION.saturating_sub(scene.now() - since));
        scene.site.lab()?.heal()?;
        longest = longest.max(scene.now() - since);
        let heard = scene.site.lab()?.node(&other).reaches(&worker, LONG)?;
        scene.expect(heard, format!("{other} cannot reach {worker} although the link was restored"));
        thread::sleep((OUTAGE_DURATION * 3).saturating_sub(scene.now() - since));
    }
    let after = scene.site.tasks(&scene.askable, SERVICE)?;
    let moved = after.iter().filter(|task| !before.iter().any(|known| known.id == task.id)).count();
    scene.measure("longest_silence", longest.as_secs_f64() * 1e3, "ms", None, None);
    scene.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    scene.restarts(&[])
}

/// Cuts the power of the leader and of a worker at once.
pub fn leader_and_worker_power_off(scene: &mut Scene<'_>) -> Result<()> {
    let lost = scene.victims.clone();
    expect_lead(scene, &lost[0])?;
    let since = scene.harm(&format!("{} lose power", lost.join(" and ")));
    for node in &lost {
        scene.site.lab()?.kill(node)?;
    }
    let until = scene.now();
    scene.replaced(&lost, since, 4_000.0, 30_000.0)?;
    scene.writable(since, 1_000.0, 10_000.0)?;
    scene.failures_beside_loss(since, until);
    scene.restarts(&lost)
}

/// Whether a manager acknowledges a write within four seconds.
fn acknowledges(scene: &Scene<'_>, node: &str) -> bool {
    let message =
        ["service", "create", "--detach", "--name", "drill-cut-off", "--replicas", "0", "rswarm/demo"];
    let caller = scene.site.caller(node);
    let requested = caller.and_then(|caller| caller.call(&message, Duration::from_secs(4) * scene.site.pace));
    requested.and_then(|ran| ran.ok()).is_ok()
}

/// Cuts off a manager and a worker.
pub fn partition_minority(scene: &mut Scene<'_>) -> Result<()> {
    let lost = scene.victims.clone();
    let since = scene.harm(&format!("{} are cut off", lost.join(" and ")));
    scene.site.lab()?.partition(std::slice::from_ref(&lost))?;
    let until = scene.now();
    scene.expect_cut(&scene.steady[0].clone(), &lost[0])?;
    let wrong = acknowledges(scene, &lost[0]);
    scene.measure("acknowledged_by_minority", f64::from(u8::from(wrong)), "count", Some(0.0), Some(0.0));
    scene.replaced(&lost, since, 4_500.0, 30_000.0)?;
    scene.writable(since, 1_000.0, 10_000.0)?;
    scene.failures_beside_loss(since, until);
    scene.restarts(&lost)
}

/// Cuts the leader off.
pub fn partition_leader(scene: &mut Scene<'_>) -> Result<()> {
    let leader = scene.victims[0].clone();
    expect_lead(scene, &leader)?;
    let since = scene.harm(&format!("{leader}, the leader, is cut off"));
    scene.site.lab()?.partition(&[vec![leader.clone()]])?;
    scene.expect_cut(&scene.steady[0].clone(), &leader)?;
    let wrong = acknowledges(scene, &leader);
    scene.measure("acknowledged_by_minority", f64::from(u8::from(wrong)), "count", Some(0.0), Some(0.0));
    scene.writable(since, 1_000.0, 10_000.0)?;
    let now = scene.leader()?;
    scene.expect(now != leader, format!("{leader} still leads"));
    scene.restarts(&[leader])
}

/// The number of the service's former tasks that are no longer wanted.
pub(super) fn moved(scene: &Scene<'_>, before: &BTreeSet<String>) -> Result<usize> {
    let wanted: BTreeSet<String> = wanted(scene)?;
    Ok(before.difference(&wanted).count())
}

pub(super) fn wanted(scene: &Scene<'_>) -> Result<BTreeSet<String>> {
    let tasks = scene.site.tasks(&scene.askable, SERVICE)?;
    Ok(tasks.into_iter().filter(|task| task.is_wanted()).map(|task| task.id).collect())
}

/// Injects 5% packet loss on every link.
pub fn packet_loss(scene: &mut Scene<'_>) -> Result<()> {
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(20);
    let before = wanted(scene)?;
    let term = scene.site.account(&scene.manager()?)?.term;
    let nodes = scene.site.nodes()?;
    let pairs: Vec<(String, String)> = nodes
        .iter()
        .flat_map(|from| nodes.iter().filter(move |to| *to != from).map(move |to| (from.clone(), to.clone())))
        .collect();
    let known = scene.site.lab()?.carried()?;
    let since = scene.harm("every link loses 5% of its packets");
    scene.site.lab()?.links(&pairs, Link { loss: 500, ..Link::default() })?;
    let mut given_up = 0;
    while scene.now() - since < OBSERVATION_PERIOD {
        if let Ok(account) = scene.site.account(&scene.manager()?) {
            given_up += nodes.len().saturating_sub(account.ready.len());
        }
        thread::sleep(Duration::from_millis(500));
    }
    let now = scene.site.lab()?.carried()?;
    let (taken, given) = (now.taken.saturating_sub(known.taken), now.given.saturating_sub(known.given));
    let lost = 100.0 * taken.saturating_sub(given) as f64 / taken.max(1) as f64;
    scene.measure("packets", taken as f64, "count", None, None);
    scene.measure("packets_lost", lost, "percent", None, None);
    scene.expect(
        taken >= 1_000 && (3.0..=7.0).contains(&lost),
        format!("of {taken} packets {lost:.1} % were lost: the fault was not injected"),
    );
    let moved = moved(scene, &before)?;
    let terms = scene.site.account(&scene.manager()?)?.term - term;
    scene.measure("seen_not_ready", given_up as f64, "count", Some(0.0), Some(0.0));
    scene.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    scene.measure("new_terms", terms as f64, "count", Some(0.0), None);
    scene.failures_outside(since, 0.0, 1.0);
    // After losing its SYN, TCP waits three seconds to retransmit another lost packet (RFC 6298, 5.7), and no
    // request may take longer.
    scene.failures_inside(since, 1.0, 2.0);
    scene.restarts(&[])
}

/// Isolates most nodes, each in its own partition.
pub fn mass_failure(scene: &mut Scene<'_>) -> Result<()> {
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(8);
    ensure!(scene.site.nodes()?.len() >= 5, "mass-failure protection needs at least five nodes");
    let (lost, before) = (scene.victims.clone(), wanted(scene)?);
    let since = scene.harm(&format!("{} become unreachable at once", lost.join(", ")));
    let alone: Vec<Vec<String>> = lost.iter().map(|node| vec![node.clone()]).collect();
    scene.site.lab()?.partition(&alone)?;
    thread::sleep(OBSERVATION_PERIOD.saturating_sub(scene.now() - since));
    let ready = scene.site.account(&scene.manager()?)?.ready.len();
    scene.expect(
        ready <= scene.steady.len(),
        format!("{ready} nodes are ready although {} are cut off: the fault was not injected", lost.len()),
    );
    let moved = moved(scene, &before)?;
    scene.measure("tasks_replaced", moved as f64, "count", Some(0.0), Some(0.0));
    scene.note("the links are restored");
    scene.site.lab()?.heal()?;
    scene.site.whole(LONG)?;
    scene.restarts(&[])
}

/// Cuts the power of all nodes, and restores it.
pub fn whole_power_loss(scene: &mut Scene<'_>) -> Result<()> {
    let nodes = scene.site.nodes()?;
    scene.harm("all nodes lose power");
    for node in &nodes {
        scene.site.lab()?.kill(node)?;
    }
    for node in &nodes {
        scene.site.lab()?.start(node)?;
    }
    let since = scene.now();
    scene.note("all nodes are on again");
    written_after(scene, since)
}

/// Waits until a write that began after `since` is acknowledged, and measures when.
fn written_after(scene: &mut Scene<'_>, since: Duration) -> Result<()> {
    let first = |scene: &Scene<'_>| {
        let shots = scene.shots("write").into_iter().filter(|shot| shot.ok && shot.at > since);
        shots.map(|shot| shot.at + shot.took).min()
    };
    scene.site.until("a write is acknowledged", LONG, || {
        first(scene).map(drop).context("no write has succeeded")
    })?;
    let took = first(scene).unwrap_or(since).saturating_sub(since);
    scene.measure_time("writable_after_start", took, 3_000.0, 30_000.0);
    scene.note(&format!("writable {took:.2?} later"));
    Ok(())
}

/// Cuts the power of two of three managers, and restores that of one.
pub fn quorum_loss(scene: &mut Scene<'_>) -> Result<()> {
    const WITHOUT: Duration = Duration::from_secs(6);
    let lost = scene.victims.clone();
    let harmed = scene.harm(&format!("{} lose power, so the quorum is lost", lost.join(" and ")));
    for node in &lost {
        scene.site.lab()?.kill(node)?;
    }
    let since = scene.now();
    thread::sleep(WITHOUT);
    let wrong = scene.shots("write").iter().filter(|shot| shot.ok && shot.at > since).count();
    scene.measure("acknowledged_without_quorum", wrong as f64, "count", Some(0.0), Some(0.0));
    scene.failures_beside_loss(harmed, since);
    scene.site.lab()?.start(&lost[1])?;
    let back = scene.now();
    scene.note(&format!("{} is on again", lost[1]));
    written_after(scene, back)?;
    scene.restarts(&lost)
}

/// Stops and restarts each daemon in turn.
fn each_daemon(scene: &mut Scene<'_>, message: &str, end: fn(&Scene<'_>, &str) -> Result<()>) -> Result<()> {
    let mut slowest = Duration::ZERO;
    for node in scene.site.nodes()? {
        scene.harm(&format!("the daemon of {node} {message}"));
        end(scene, &node)?;
        scene.site.lab()?.daemon_start(&node)?;
        let started_at = Instant::now();
        scene.site.whole(LONG)?;
        slowest = slowest.max(started_at.elapsed());
    }
    scene.measure_time("whole_after", slowest, 2_000.0, 30_000.0);
    scene.restarts(&[])
}

/// Kills each daemon in turn.
pub fn daemon_crash(scene: &mut Scene<'_>) -> Result<()> {
    each_daemon(scene, "is killed", |scene, node| scene.site.lab()?.daemon_kill(node))
}

/// Stops each daemon in turn. A daemon hands its sockets over to its successor, so no request may fail.
pub fn daemon_upgrade(scene: &mut Scene<'_>) -> Result<()> {
    let since = scene.now();
    each_daemon(scene, "is stopped and started", |scene, node| scene.site.lab()?.daemon_stop(node))?;
    scene.failures(since, 0.0, 0.5);
    Ok(())
}
