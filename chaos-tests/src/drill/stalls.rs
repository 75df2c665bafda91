//! A drill that freezes daemons at random, and then checks that every pair of nodes exchanges traffic and that no
//! daemon spins.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rswarm_netoverlay::device::netns::Netns;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::cluster::{TestCluster, local_addresses};
use super::phases::{DrillContext, NETWORK};
use super::{DEFAULT_LOAD, Load};

/// A light load, so that a spinning thread stands out.
pub const LOAD: Load = Load {
    replicas: 3,
    virtual_ip: 25,
    published: 25,
    write_pause: Duration::from_millis(200),
    ..DEFAULT_LOAD
};

/// A global service, between whose tasks the pairs are checked.
const SERVICE: &str = "drill-pairs";
/// The shortest stall, and how many times longer the longest is.
const STALL_MIN_MS: f64 = 10.0;
const STALL_SPREAD: f64 = 300.0;
/// Random stalls begin within this time.
const WINDOW_MS: u64 = 2500;
/// How often a peer is resumed just when its replacement connection is being dialed.
const RACES: usize = 2;
const DATA_THREAD: &str = "overlay";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Freezes the daemons independently of each other, then provokes the race between an old and a new connection.
pub fn random_stalls(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let create =
        format!("service create --detach --name {SERVICE} --mode global --network {NETWORK} rswarm/demo");
    cluster.execute_line(&ctx.manager()?, &create)?;
    // In the order of their ids: the node with the lower id dials.
    let by_id: BTreeMap<String, String> =
        cluster.identities("node")?.into_iter().map(|(node, id)| (id, node)).collect();
    let daemons = by_id.values().map(|node| Daemon::find(cluster, node)).collect::<Result<Vec<_>>>()?;
    cluster.wait_until("all pairs exchange traffic before the stalls", TIMEOUT, || check_pairs(ctx))?;

    let schedule = schedule(ctx, &daemons);
    let started = Instant::now();
    for (at_ms, daemon, signal) in schedule {
        sleep(Duration::from_millis(at_ms).saturating_sub(started.elapsed()));
        daemons[daemon].signal(signal)?;
    }
    for _ in 0..RACES {
        let dialer = ctx.random_below(daemons.len() - 1);
        let peer = dialer + 1 + ctx.random_below(daemons.len() - 1 - dialer);
        ctx.record_fault(&format!("{} resumes while {} dials it", daemons[peer].node, daemons[dialer].node));
        race(&daemons[dialer], &daemons[peer])?;
    }

    let resumed = ctx.now();
    let busiest = busiest_data_thread(&daemons)?;
    ctx.measure("data_thread_cpu", busiest, "percent", Some(20.0), Some(50.0));
    cluster.wait_until("all pairs exchange traffic", TIMEOUT, || check_pairs(ctx))?;
    ctx.measure_time("all_pairs_checked_after", ctx.now() - resumed, 5_000.0, 30_000.0);
    Ok(())
}

/// The signals for all daemons in the order of their times. Lengths are log-uniform, so that short stalls are common.
fn schedule(ctx: &mut DrillContext<'_>, daemons: &[Daemon]) -> Vec<(u64, usize, Signal)> {
    let mut signals = Vec::new();
    for (index, daemon) in daemons.iter().enumerate() {
        let mut at_ms = ctx.random_below(800) as u64;
        let mut stalls = Vec::new();
        while at_ms < WINDOW_MS {
            let length_ms = (STALL_MIN_MS * STALL_SPREAD.powf(ctx.random_below(1001) as f64 / 1000.0)) as u64;
            signals.extend([(at_ms, index, Signal::STOP), (at_ms + length_ms, index, Signal::CONT)]);
            stalls.push(format!("{length_ms} ms at {at_ms}"));
            at_ms += length_ms + 1 + ctx.random_below(600) as u64;
        }
        ctx.record_fault(&format!("the daemon of {} stalls for {}", daemon.node, stalls.join(", ")));
    }
    signals.sort_by_key(|(at_ms, ..)| *at_ms);
    signals
}

/// Lets `dialer` find the responses on its old connection and to its new dial in the same read.
fn race(dialer: &Daemon, peer: &Daemon) -> Result<()> {
    // Both need a moment to recover from earlier stalls.
    sleep(Duration::from_millis(250));
    let mut log = File::open(&dialer.log).with_context(|| format!("cannot read {}", dialer.log.display()))?;
    log.seek(SeekFrom::End(0))?;
    peer.signal(Signal::STOP)?;
    let stopped = Instant::now();
    let mut logged = Vec::new();
    // The message only sharpens the timing; without it the race is less likely.
    while stopped.elapsed() < Duration::from_millis(700)
        && !String::from_utf8_lossy(&logged).contains("overlay peer is not responding")
    {
        sleep(Duration::from_millis(1));
        log.read_to_end(&mut logged)?;
    }
    sleep(Duration::from_millis(3));
    dialer.signal(Signal::STOP)?;
    peer.signal(Signal::CONT)?;
    sleep(Duration::from_millis(15));
    dialer.signal(Signal::CONT)
}

/// Requests a page from every node's task in the container of every other node's task.
fn check_pairs(ctx: &DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let mut endpoints = Vec::new();
    let containers = cluster.containers()?;
    for task in cluster.tasks(&ctx.query_managers, SERVICE)?.into_iter().filter(|task| task.runs()) {
        let pid = containers.get(&task.id).with_context(|| format!("{} has no container", task.name))?;
        let routes = fs::read_to_string(format!("/proc/{pid}/net/fib_trie"))?;
        let address = local_addresses(&routes).into_iter().find(|address| !address.is_loopback());
        let netns = Netns::open(Path::new(&format!("/proc/{pid}/ns/net")))?;
        endpoints.push((task.node, netns, address.context("a container has no address")?));
    }
    ensure!(endpoints.len() == cluster.nodes()?.len(), "only {} nodes run a task", endpoints.len());
    for (from, netns, _) in &endpoints {
        for (to, _, address) in endpoints.iter().filter(|(to, ..)| to != from) {
            netns.run(|| get(*address))?.with_context(|| format!("{from} does not reach {to}"))?;
        }
    }
    Ok(())
}

fn get(address: IpAddr) -> Result<()> {
    let timeout = Duration::from_millis(900);
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address, 80), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    ensure!(status.ends_with(b" 200"), "the response begins with {}", status.escape_ascii());
    Ok(())
}

/// The highest share of one CPU that a data thread uses, in percent.
fn busiest_data_thread(daemons: &[Daemon]) -> Result<f64> {
    let read = || daemons.iter().map(Daemon::data_thread_ticks).collect::<Result<Vec<u64>>>();
    let started = Instant::now();
    let before = read()?;
    sleep(Duration::from_millis(700));
    let ticks = read()?.iter().zip(before).map(|(after, before)| after - before).max().unwrap_or(0);
    // Linux reports 100 ticks a second.
    Ok(ticks as f64 / started.elapsed().as_secs_f64())
}

/// A node's daemon, which is resumed when this is dropped.
struct Daemon {
    node: String,
    pidfd: OwnedFd,
    /// The directory of its data thread under `/proc`.
    data_thread: PathBuf,
    log: PathBuf,
}

impl Daemon {
    fn find(cluster: TestCluster<'_>, node: &str) -> Result<Self> {
        let with_data_thread = |pid: i32| {
            let mut threads =
                fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten().map(|entry| entry.path());
            let is_it = |path: &PathBuf| {
                fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim_end() == DATA_THREAD)
            };
            Some((Pid::from_raw(pid)?, threads.find(is_it)?))
        };
        let found = cluster.lab()?.processes_of(node)?.into_iter().find_map(with_data_thread);
        let (pid, data_thread) = found.with_context(|| format!("{node} runs no daemon"))?;
        let log = cluster.lab()?.node(node).log();
        Ok(Self { node: node.to_owned(), pidfd: pidfd_open(pid, PidfdFlags::empty())?, data_thread, log })
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        pidfd_send_signal(&self.pidfd, signal)
            .with_context(|| format!("the daemon of {} has exited", self.node))
    }

    fn data_thread_ticks(&self) -> Result<u64> {
        let stat = fs::read_to_string(self.data_thread.join("stat"));
        let stat = stat.with_context(|| format!("the data thread of {} has exited", self.node))?;
        // utime and stime, fields 14 and 15 of proc_pid_stat(5). The thread's name has no spaces.
        stat.split(' ').skip(13).take(2).map(|ticks| Ok(ticks.parse::<u64>()?)).sum()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // Fails only if the daemon has exited.
        let _ = self.signal(Signal::CONT);
    }
}
