//! `rswarm volume move` compared with `tar | tar` between the same nodes, and the downtime of a service that keeps
//! appending to one large file, which the final round has to read again.

use super::figure::{Figure, Of, Samples, figures};
use super::note;
use super::site::Site;
use anyhow::{Context, Result, ensure};
use rswarm_chaos::lab::Lab;
use rswarm_netoverlay::device::netns::Netns;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

pub const NODES: u8 = 3;

const BYTES: u64 = 1_000_000_000;
const PORT: u16 = 8097;
const TIMEOUT: Duration = Duration::from_secs(600);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

struct End {
    name: &'static str,
    daemon: i32,
    address: Ipv4Addr,
    state: PathBuf,
}

/// Moves a volume `trials` times without a service, and as often with one.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let end = |name| {
        anyhow::Ok(End {
            name,
            daemon: site.daemon(name)?,
            address: site.address(name)?,
            state: site.state(name).into(),
        })
    };
    let (ends, entry) = ([end("n2")?, end("n3")?], site.address("n1")?);
    site.with("n1", move |lab, _| measure(lab, ends, entry, trials)).await
}

fn measure(lab: &Lab, mut ends: [End; 2], entry: Ipv4Addr, trials: usize) -> Result<Vec<Figure>> {
    let rswarm = |node: &str, line: &str| {
        lab.node(node).rswarm_within(&line.split(' ').collect::<Vec<_>>(), TIMEOUT)?.ok().map(drop)
    };
    let seed = ends[0].state.join("seed");
    fs::create_dir(&seed)?;
    io::copy(&mut File::open("/dev/urandom")?.take(BYTES), &mut File::create(seed.join("rows"))?)?;
    rswarm(ends[0].name, &format!("volume import data {}", seed.display()))?;
    fs::remove_dir_all(seed)?;

    let [mut ours, mut tar, mut ratio, mut memory, mut downtime] = <[Samples; 5]>::default();
    for trial in 0..2 * trials {
        let [source, target] = &ends;
        let relocate = || {
            let started_at = Instant::now();
            rswarm("n1", &format!("volume move data --to {}", target.name)).map(|()| started_at.elapsed())
        };
        if trial < trials {
            let (peer, before) = (tar_between(source, target)?, anonymous_bytes(&ends));
            let (took, sizes) = sampling(relocate, || Some(anonymous_bytes(&ends)));
            let took = took?;
            note(&format!("to {}: rswarm {took:.2?}, tar {peer:.2?}", target.name));
            ours.push(BYTES as f64 / 1e6 / took.as_secs_f64());
            tar.push(BYTES as f64 / 1e6 / peer.as_secs_f64());
            ratio.push(peer.as_secs_f64() / took.as_secs_f64());
            memory.push(sizes.into_iter().max().unwrap_or(before).saturating_sub(before) as f64 / 1e6);
        } else {
            if trial == trials {
                let options = format!("--name db --mount src=data,dst=/data --publish {PORT}:80");
                rswarm("n1", &format!("service create {options} rswarm/demo --rows /data/rows"))?;
            }
            let (took, writes) = sampling(relocate, || append(entry).then(Instant::now));
            let longest =
                writes.windows(2).map(|pair| pair[1] - pair[0]).max().context("no write succeeded")?;
            note(&format!(
                "to {} under load: {:.2?}, of which {longest:.2?} without writes",
                target.name, took?
            ));
            downtime.push(longest.as_secs_f64());
        }
        // Otherwise the next move would only update the copy that this one has left.
        rswarm("n1", "volume rm --stale-copies data")?;
        ends.swap(0, 1);
    }
    Ok(figures([
        ("volume.move_mbps", "a move of 1 GB, from the command to its end", Of::Median, &ours, "MB/s", ""),
        ("volume.tar_mbps", "the same by tar over TCP, with a sync", Of::Median, &tar, "MB/s", ""),
        (
            "volume.move_vs_tar",
            "the move's speed as a multiple of tar's",
            Of::Median,
            &ratio,
            "ratio",
            ">=0.8",
        ),
        ("volume.move_memory_mb", "extra memory of both daemons", Of::Max, &memory, "MB", "<=100"),
        (
            "volume.move_downtime_s",
            "no writes, with the task's stop and start",
            Of::Median,
            &downtime,
            "s",
            "<=5",
        ),
    ]))
}

/// Runs `work` while another thread takes samples, the last of them after its end.
fn sampling<T, S: Send>(work: impl FnOnce() -> T, sample: impl Fn() -> Option<S> + Sync) -> (T, Vec<S>) {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut samples = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                samples.extend(sample());
                thread::sleep(SAMPLE_INTERVAL);
            }
            samples.extend(sample());
            samples
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        (result, sampler.join().unwrap_or_default())
    })
}

fn append(entry: Ipv4Addr) -> bool {
    let exchange = || {
        let mut stream = TcpStream::connect((entry, PORT))?;
        stream.set_read_timeout(Some(Duration::from_millis(200)))?;
        stream.write_all(b"GET /append?row=1 HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
        io::read_to_string(stream)
    };
    exchange().is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

fn anonymous_bytes(ends: &[End]) -> u64 {
    let kibibytes = |end: &End| {
        let status = fs::read_to_string(format!("/proc/{}/status", end.daemon)).ok()?;
        status.split("RssAnon:").nth(1)?.split_whitespace().next()?.parse::<u64>().ok()
    };
    ends.iter().filter_map(kibibytes).sum::<u64>() * 1024
}

/// The time in which `tar` brings the volume's files onto the target's disk, without encryption.
fn tar_between(source: &End, target: &End) -> Result<Duration> {
    let netns = |end: &End| Netns::open(Path::new(&format!("/proc/{}/ns/net", end.daemon)));
    let (from, to) = (source.state.join("volumes/data/_data"), target.state.join("tar"));
    let listener = netns(target)?.run(|| TcpListener::bind((target.address, 0)))??;
    let address = listener.local_addr()?;
    fs::create_dir(&to)?;
    let flush = || anyhow::Ok(rustix::fs::syncfs(File::open(&target.state)?)?);
    flush()?;
    let started_at = Instant::now();
    let output = Stdio::from(OwnedFd::from(netns(source)?.run(|| TcpStream::connect(address))??));
    let input = Stdio::from(OwnedFd::from(listener.accept()?.0));
    let mut sender =
        Command::new("tar").arg("-cC").arg(from).arg(".").stdout(output).spawn().context("cannot run tar")?;
    let received = Command::new("tar").arg("-xC").arg(&to).stdin(input).status();
    ensure!(sender.wait()?.success() && received?.success(), "tar has failed");
    flush()?;
    let took = started_at.elapsed();
    fs::remove_dir_all(&to)?;
    flush()?;
    Ok(took)
}
