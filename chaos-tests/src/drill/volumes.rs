//! A drill that moves a volume while a client writes to it, and kills nodes in the middle of some moves.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::phases::Scene;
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
pub fn move_under_load(scene: &mut Scene<'_>) -> Result<()> {
    let (site, manager) = (scene.site, scene.manager()?);
    // A lab may have the volumes of earlier runs.
    let volume = format!("{SERVICE}-{}", scene.chance(1 << 30));
    let mount = format!("--mount src={volume},dst=/data --publish {PORT}:80");
    site.act_line(
        &manager,
        &format!("service create --name {SERVICE} {mount} rswarm/demo --rows /data/rows"),
    )?;
    let addresses =
        site.nodes()?.iter().map(|node| Ok(site.address(node)?.into())).collect::<Result<Vec<IpAddr>>>()?;

    let stop = AtomicBool::new(false);
    let (moved, acknowledged) = thread::scope(|scope| {
        let writer = scope.spawn(|| write(&addresses, &stop));
        let moved = make_moves(scene, &volume, addresses[0]);
        stop.store(true, Ordering::Relaxed);
        (moved, writer.join().unwrap_or_default())
    });
    moved?;

    let mut stored = BTreeSet::new();
    site.until("the rows can be read", TIMEOUT, || {
        let response = load::get_path(addresses[0], PORT, "/rows")?;
        stored = response.lines().filter_map(|line| line.parse::<u64>().ok()).collect();
        Ok(())
    })?;
    scene.expect(acknowledged.len() >= MOVES, "too few rows were acknowledged to tell anything");
    scene.measure("rows_acknowledged", acknowledged.len() as f64, "count", None, None);
    scene.measure(
        "rows_lost",
        acknowledged.difference(&stored).count() as f64,
        "count",
        Some(0.0),
        Some(0.0),
    );
    Ok(())
}

fn make_moves(scene: &mut Scene<'_>, volume: &str, address: IpAddr) -> Result<()> {
    let (site, mut default) = (scene.site, Duration::ZERO);
    for number in 0..MOVES {
        let source = site.runs(&scene.askable, SERVICE, 1, TIMEOUT)?.remove(0).node;
        let others: Vec<String> = site.nodes()?.into_iter().filter(|node| *node != source).collect();
        let target = others.get(scene.chance(others.len())).context("the lab has only one node")?;
        let faults = [(2, Victim::Source), (5, Victim::Target), (8, Victim::Leader)];
        let victim = faults.into_iter().find(|(at, _)| *at == number).map(|(_, victim)| victim);
        let (manager, leader) = (scene.manager()?, scene.leader()?);
        site.act_line(&manager, &format!("volume move {volume} --to {target} --detach"))?;
        let started_at = Instant::now();
        if let Some(victim) = victim {
            sleep(default.mul_f64(scene.chance(1000) as f64 / 1000.0));
            let node = match victim {
                Victim::Source => &source,
                Victim::Target => target,
                Victim::Leader => &leader,
            };
            kill(scene, node, victim)?;
        }
        // This is rejected while the volume moves, and then clears the warning about a move that has failed.
        let dismiss = format!("volume dismiss {volume}");
        site.until("the move has ended", TIMEOUT, || site.act_line(&manager, &dismiss).map(drop))?;
        if victim.is_none() {
            default = started_at.elapsed();
            let node = site.runs(&scene.askable, SERVICE, 1, TIMEOUT)?.remove(0).node;
            ensure!(node == *target, "the task runs on {node} after its move to {target}");
        }
        site.until("the service responds", TIMEOUT, || load::get(address, PORT).map(drop))?;
    }
    Ok(())
}

/// Kills a node's daemon or cuts its power, and restores it immediately or after the cluster has marked it down.
fn kill(scene: &mut Scene<'_>, node: &str, victim: Victim) -> Result<()> {
    let lab = scene.site.lab()?;
    if scene.chance(2) == 0 {
        scene.harm(&format!("{node} ({victim:?}) loses power"));
        lab.kill(node)?;
    } else {
        scene.harm(&format!("the daemon of {node} ({victim:?}) is killed"));
        lab.daemon_kill(node)?;
    }
    sleep(Duration::from_secs(4 * scene.chance(2) as u64));
    scene.site.repair()?;
    scene.site.whole(TIMEOUT)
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
