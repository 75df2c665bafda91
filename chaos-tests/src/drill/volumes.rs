//! A drill that moves a volume while a client writes to it, and kills nodes in the middle of some moves.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::phases::DrillContext;
use super::{Load, load, stalls};

pub const LOAD: Load = stalls::LOAD;

const SERVICE: &str = "drill-rows";
const PORT: u16 = 8096;
const MOVES: usize = 10;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Victim {
    Source,
    Target,
    Leader,
}

/// Moves a volume ten times, three of them with a fault, and then looks for every acknowledged row.
pub fn move_under_load(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let manager = ctx.manager()?;
    // A lab may have the volumes of earlier runs.
    let volume = format!("{SERVICE}-{}", ctx.random_below(1 << 30));
    let mount = format!("--mount src={volume},dst=/data --publish {PORT}:80");
    cluster.execute_line(
        &manager,
        &format!("service create --name {SERVICE} {mount} rswarm/demo --rows /data/rows"),
    )?;
    let addresses = cluster
        .nodes()?
        .iter()
        .map(|node| Ok(cluster.address(node)?.into()))
        .collect::<Result<Vec<IpAddr>>>()?;

    let stop = AtomicBool::new(false);
    let (moved, acknowledged) = thread::scope(|scope| {
        let writer = scope.spawn(|| write(&addresses, &stop));
        let moved = make_moves(ctx, &volume, addresses[0]);
        stop.store(true, Ordering::Relaxed);
        (moved, writer.join().unwrap_or_default())
    });
    moved?;

    let mut stored = BTreeSet::new();
    cluster.wait_until("the rows can be read", TIMEOUT, || {
        let response = load::get_path(addresses[0], PORT, "/rows")?;
        stored = response.lines().filter_map(|line| line.parse::<u64>().ok()).collect();
        Ok(())
    })?;
    ctx.expect(acknowledged.len() >= MOVES, "too few rows were acknowledged for a meaningful result");
    ctx.measure("rows_acknowledged", acknowledged.len() as f64, "count", None, None);
    ctx.measure("rows_lost", acknowledged.difference(&stored).count() as f64, "count", Some(0.0), Some(0.0));
    Ok(())
}

fn make_moves(ctx: &mut DrillContext<'_>, volume: &str, address: IpAddr) -> Result<()> {
    let cluster = ctx.cluster;
    let mut move_duration = Duration::ZERO;
    for number in 0..MOVES {
        let source = cluster.wait_for_running(&ctx.query_managers, SERVICE, 1, TIMEOUT)?.remove(0).node;
        let other_nodes: Vec<String> = cluster.nodes()?.into_iter().filter(|node| *node != source).collect();
        let target =
            other_nodes.get(ctx.random_below(other_nodes.len())).context("the lab has only one node")?;
        let faults = [(2, Victim::Source), (5, Victim::Target), (8, Victim::Leader)];
        let victim = faults.into_iter().find(|(at, _)| *at == number).map(|(_, victim)| victim);
        let manager = ctx.manager()?;
        let leader = ctx.leader()?;
        cluster.execute_line(&manager, &format!("volume move {volume} --to {target} --detach"))?;
        let started_at = Instant::now();
        if let Some(victim) = victim {
            sleep(move_duration.mul_f64(ctx.random_below(1000) as f64 / 1000.0));
            let node = match victim {
                Victim::Source => &source,
                Victim::Target => target,
                Victim::Leader => &leader,
            };
            kill(ctx, node, victim)?;
        }
        // This is rejected while the volume moves, and then clears the warning about a move that has failed.
        let dismiss = format!("volume dismiss {volume}");
        cluster.wait_until("the move has ended", TIMEOUT, || {
            cluster.execute_line(&manager, &dismiss).map(drop)
        })?;
        if victim.is_none() {
            move_duration = started_at.elapsed();
            let node = cluster.wait_for_running(&ctx.query_managers, SERVICE, 1, TIMEOUT)?.remove(0).node;
            ensure!(node == *target, "the task runs on {node} after its move to {target}");
        }
        cluster.wait_until("the service responds", TIMEOUT, || load::get(address, PORT).map(drop))?;
    }
    Ok(())
}

/// Kills a node's daemon or cuts its power, and restores it immediately or after the cluster has marked it down.
fn kill(ctx: &mut DrillContext<'_>, node: &str, victim: Victim) -> Result<()> {
    let lab = ctx.cluster.lab()?;
    if ctx.random_below(2) == 0 {
        ctx.record_fault(&format!("{node} ({victim:?}) loses power"));
        lab.kill(node)?;
    } else {
        ctx.record_fault(&format!("the daemon of {node} ({victim:?}) is killed"));
        lab.daemon_kill(node)?;
    }
    sleep(Duration::from_secs(4 * ctx.random_below(2) as u64));
    ctx.cluster.repair()?;
    ctx.cluster.wait_until_healthy(TIMEOUT)?;
    ctx.follow_probe()
}

/// Appends rows through each node in turn. Returns those that were acknowledged.
fn write(addresses: &[IpAddr], stop: &AtomicBool) -> BTreeSet<u64> {
    let rows = (0_u64..).zip(addresses.iter().cycle()).take_while(|_| !stop.load(Ordering::Relaxed));
    let is_acknowledged = |(row, address): &(u64, &IpAddr)| {
        sleep(WRITE_INTERVAL);
        load::get_path(**address, PORT, &format!("/append?row={row}")).is_ok()
    };
    rows.filter(is_acknowledged).map(|(row, _)| row).collect()
}
