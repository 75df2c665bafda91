//! `rswarm volume move` compared with `tar | tar` between the same nodes, and the downtime of a service that keeps
//! appending to one large file, which the final round has to read again.

use super::figure::{Figure, Samples, Stat, figures};
use super::log_progress;
use super::testbed::Testbed;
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

const VOLUME_BYTES: u64 = 1_000_000_000;
const PORT: u16 = 8097;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

struct Endpoint {
    name: &'static str,
    daemon: i32,
    address: Ipv4Addr,
    state: PathBuf,
}

/// Moves a volume `trials` times without a service, and as often with one.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let endpoint = |name| {
        anyhow::Ok(Endpoint {
            name,
            daemon: testbed.daemon_pid(name)?,
            address: testbed.address(name)?,
            state: testbed.state_dir(name).into(),
        })
    };
    let endpoints = [endpoint("n2")?, endpoint("n3")?];
    let ingress = testbed.address("n1")?;
    testbed.with_lab("n1", move |lab, _| measure(lab, endpoints, ingress, trials)).await
}

fn measure(lab: &Lab, mut endpoints: [Endpoint; 2], ingress: Ipv4Addr, trials: usize) -> Result<Vec<Figure>> {
    let rswarm = |node: &str, line: &str| {
        lab.node(node).rswarm_within(&line.split(' ').collect::<Vec<_>>(), COMMAND_TIMEOUT)?.ok().map(drop)
    };
    let seed = endpoints[0].state.join("seed");
    fs::create_dir(&seed)?;
    io::copy(&mut File::open("/dev/urandom")?.take(VOLUME_BYTES), &mut File::create(seed.join("rows"))?)?;
    rswarm(endpoints[0].name, &format!("volume import data {}", seed.display()))?;
    fs::remove_dir_all(seed)?;

    let [mut rswarm_times, mut tar, mut ratio, mut memory, mut downtime] = <[Samples; 5]>::default();
    for trial in 0..2 * trials {
        let [source, target] = &endpoints;
        let relocate = || {
            let started_at = Instant::now();
            rswarm("n1", &format!("volume move data --to {}", target.name)).map(|()| started_at.elapsed())
        };
        if trial < trials {
            let tar_time = time_tar_copy(source, target)?;
            let before = anonymous_bytes(&endpoints);
            let (elapsed, sizes) = sample_during(relocate, || Some(anonymous_bytes(&endpoints)));
            let elapsed = elapsed?;
            log_progress(&format!("to {}: rswarm {elapsed:.2?}, tar {tar_time:.2?}", target.name));
            rswarm_times.push(VOLUME_BYTES as f64 / 1e6 / elapsed.as_secs_f64());
            tar.push(VOLUME_BYTES as f64 / 1e6 / tar_time.as_secs_f64());
            ratio.push(tar_time.as_secs_f64() / elapsed.as_secs_f64());
            memory.push(sizes.into_iter().max().unwrap_or(before).saturating_sub(before) as f64 / 1e6);
        } else {
            if trial == trials {
                let options = format!("--name db --mount src=data,dst=/data --publish {PORT}:80");
                rswarm("n1", &format!("service create {options} rswarm/demo --rows /data/rows"))?;
            }
            let (elapsed, writes) = sample_during(relocate, || append(ingress).then(Instant::now));
            let longest =
                writes.windows(2).map(|pair| pair[1] - pair[0]).max().context("no write succeeded")?;
            log_progress(&format!(
                "to {} under load: {:.2?}, of which {longest:.2?} without writes",
                target.name, elapsed?
            ));
            downtime.push(longest.as_secs_f64());
        }
        // Otherwise the next move would only update the copy that this one has left.
        rswarm("n1", "volume rm --stale-copies data")?;
        endpoints.swap(0, 1);
    }
    Ok(figures([
        ("volume.move_mbps", "moving a 1 GB volume, end to end", Stat::Median, &rswarm_times, "MB/s", ""),
        ("volume.tar_mbps", "the same by tar over TCP, with a sync", Stat::Median, &tar, "MB/s", ""),
        (
            "volume.move_vs_tar",
            "the move's speed as a multiple of tar's",
            Stat::Median,
            &ratio,
            "ratio",
            ">=0.8",
        ),
        ("volume.move_memory_mb", "extra memory of both daemons", Stat::Max, &memory, "MB", "<=100"),
        (
            "volume.move_downtime_s",
            "write downtime, including the task's restart",
            Stat::Median,
            &downtime,
            "s",
            "<=5",
        ),
    ]))
}

/// Runs `work` while another thread takes samples, the last of them after its end.
pub(super) fn sample_during<T, S: Send>(
    work: impl FnOnce() -> T,
    sample: impl Fn() -> Option<S> + Sync,
) -> (T, Vec<S>) {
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

fn append(ingress: Ipv4Addr) -> bool {
    let exchange = || {
        let mut stream = TcpStream::connect((ingress, PORT))?;
        stream.set_read_timeout(Some(Duration::from_millis(200)))?;
        stream.write_all(b"GET /append?row=1 HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
        io::read_to_string(stream)
    };
    exchange().is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

fn anonymous_bytes(endpoints: &[Endpoint]) -> u64 {
    endpoints.iter().filter_map(|endpoint| anonymous_bytes_of(endpoint.daemon)).sum()
}

pub(super) fn anonymous_bytes_of(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(status.split("RssAnon:").nth(1)?.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// The time that `tar` takes to copy the volume's files onto the target's disk, without encryption.
fn time_tar_copy(source: &Endpoint, target: &Endpoint) -> Result<Duration> {
    let netns = |endpoint: &Endpoint| Netns::open(Path::new(&format!("/proc/{}/ns/net", endpoint.daemon)));
    let from = source.state.join("volumes/data/_data");
    let to = target.state.join("tar");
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
    let elapsed = started_at.elapsed();
    fs::remove_dir_all(&to)?;
    flush()?;
    Ok(elapsed)
}
