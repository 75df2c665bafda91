//! A sync of one stack in a monorepo, compared with git's shallow, sparse, partial clone of the same directories. Both
//! use `git http-backend` on the node's loopback, and start without any objects.
//!
//! The stack mounts 100 files beside it, and includes a Compose file from outside `--path`. What is timed is
//! `sync diff`, which polls, fetches, reads and plans as a deployment does, but waits for no container. Memory is the
//! peak of the sync processes' cgroup, which counts their checkouts too, plus the daemon's largest growth.

use super::figure::Stat::{Max, Median};
use super::figure::{Figure, Samples, figures};
use super::log_progress;
use super::testbed::Testbed;
use super::volume_move::{anonymous_bytes_of, sample_during};
use anyhow::{Context, Result, anyhow, ensure};
use rswarm_chaos::git_server::{GitServer, git_command};
use rswarm_chaos::lab::Lab;
use rswarm_netoverlay::device::netns::Netns;
use std::fs;
use std::io::{BufWriter, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

pub const NODES: u8 = 1;

const NODE: &str = "n1";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
const MOUNTED_FILES: u32 = 100;
const FILES_PER_DIRECTORY: u32 = 10;
const FILES_PER_PROJECT: u32 = 500;
const STACK_DIRECTORY: &str = "deploy/shop";
const COMMON_DIRECTORY: &str = "deploy/common";
const STACK_FILE: &str = "include: [../common/compose.yaml]
services: {web: {image: rswarm/demo, volumes: ['./html:/html:ro']}}\n";
const COMMON_FILE: &str = "services: {cache: {image: rswarm/demo}}\n";

/// The size of the generated repository.
#[derive(Clone, Copy, Debug)]
pub struct RepositorySize {
    /// The number of files.
    pub files: u32,
    /// The size of each file.
    pub file_bytes: u32,
}

/// Reads the repository `trials` times with each program.
pub async fn run(testbed: &Testbed, size: RepositorySize, trials: usize) -> Result<Vec<Figure>> {
    ensure!(GitServer::is_available(), "git is not installed");
    let daemon = testbed.daemon_pid(NODE)?;
    let cgroup = format!("{}/{NODE}/sync", testbed.cgroup()?);
    testbed.with_lab(NODE, move |lab, _| measure(lab, daemon, &cgroup, size, trials)).await
}

fn measure(lab: &Lab, daemon: i32, cgroup: &str, size: RepositorySize, trials: usize) -> Result<Vec<Figure>> {
    let netns = Netns::open(Path::new(&format!("/proc/{daemon}/ns/net")))?;
    let server = GitServer::serve(netns.run(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))??)?;
    server.allow_partial_clones()?;
    log_progress(&format!("sync: generating {} files of {} bytes", size.files, size.file_bytes));
    generate(&server, size).context("cannot generate the repository")?;

    let url = server.url();
    let rswarm = |args: &[&str]| lab.node(NODE).rswarm_within(args, COMMAND_TIMEOUT)?.ok();
    let daemon_bytes = || anonymous_bytes_of(daemon);
    let daemon_before = daemon_bytes().context("cannot read the daemon's memory usage")?;
    let add = ["sync", "add", &url, "--yes", "--insecure", "--name", "bench", "--path", STACK_DIRECTORY];
    let (added, mut daemon_samples) = sample_during(|| rswarm(&add), daemon_bytes);
    added?;

    let [mut times, mut git_times, mut ratios, mut downloads] = <[Samples; 4]>::default();
    for trial in 1..=trials {
        let clone = lab.directory().join("clone");
        let git_ms = netns.run(|| time_ms(|| clone_sparsely(&url, &clone)))??;
        fs::remove_dir_all(&clone)?;

        let sent_before = server.sent_bytes();
        let diff = || time_ms(|| rswarm(&["sync", "diff", "bench"]).map(drop));
        let (sync_ms, samples) = sample_during(diff, daemon_bytes);
        let sync_ms = sync_ms?;
        log_progress(&format!("sync {trial} of {trials}: rswarm {sync_ms:.0} ms, git {git_ms:.0} ms"));
        daemon_samples.extend(samples);
        times.push(sync_ms);
        git_times.push(git_ms);
        ratios.push(sync_ms / git_ms);
        downloads.push((server.sent_bytes() - sent_before) as f64 / 1e6);
    }

    let daemon_growth = daemon_samples.into_iter().max().unwrap_or_default().saturating_sub(daemon_before);
    let memory = Samples::from_iter([(peak_bytes(cgroup)? + daemon_growth) as f64 / 1e6]);
    Ok(figures([
        ("sync.read_ms", "reading a stack from a monorepo", Median, &times, "ms", ""),
        ("sync.git_ms", "git's sparse clone of its directories", Median, &git_times, "ms", ""),
        ("sync.vs_git", "time as a multiple of git's", Median, &ratios, "ratio", "<=2"),
        ("sync.download_mb", "what the server sends to the sync", Median, &downloads, "MB", ""),
        ("sync.memory_mb", "peak memory of the sync", Max, &memory, "MB", "<=100"),
    ]))
}

fn time_ms(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let started_at = Instant::now();
    work()?;
    Ok(started_at.elapsed().as_secs_f64() * 1e3)
}

/// Fetches all blobs in one request, which is git's fastest way.
fn clone_sparsely(url: &str, directory: &Path) -> Result<()> {
    fs::create_dir(directory)?;
    for args in [
        &["clone", "--depth=1", "--filter=blob:none", "--no-checkout", url, "."][..],
        &["sparse-checkout", "set", "--cone", STACK_DIRECTORY, COMMON_DIRECTORY],
        &["checkout", "main"],
    ] {
        let output = git_command().args(args).current_dir(directory).output().context("cannot run git")?;
        ensure!(output.status.success(), "git {args:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    ensure!(directory.join(STACK_DIRECTORY).join("html/0").is_file(), "git has not checked out the stack");
    Ok(())
}

/// The most memory that a cgroup has ever used, with either version of cgroups.
fn peak_bytes(cgroup: &str) -> Result<u64> {
    let paths = [
        format!("/sys/fs/cgroup/{cgroup}/memory.peak"),
        format!("/sys/fs/cgroup/memory/{cgroup}/memory.max_usage_in_bytes"),
    ];
    let text = paths.iter().find_map(|path| fs::read_to_string(path).ok());
    Ok(text.ok_or_else(|| anyhow!("the cgroup {cgroup} reports no peak memory"))?.trim().parse()?)
}

/// Imports one commit, without compression or deltas, which would save nothing on random data.
fn generate(server: &GitServer, size: RepositorySize) -> Result<()> {
    server.git(&["config", "core.compression", "0"])?;
    let mut import = git_command()
        .args(["fast-import", "--quiet", "--depth=0"])
        .current_dir(server.directory())
        .stdin(Stdio::piped())
        .spawn()?;
    let input = import.stdin.take().context("git has no standard input")?;
    let written = write_commit(BufWriter::new(input), size);
    ensure!(import.wait()?.success(), "git fast-import has failed");
    written
}

/// Writes the input of git-fast-import(1).
fn write_commit(mut out: impl Write, size: RepositorySize) -> Result<()> {
    writeln!(out, "commit refs/heads/main\ncommitter Ann <ann@example.org> 1 +0000\ndata 8\nMonorepo")?;
    let mut add = |path: &str, data: &[u8]| {
        writeln!(out, "M 644 inline {path}\ndata {}", data.len())?;
        out.write_all(data)
    };
    add(&format!("{STACK_DIRECTORY}/compose.yaml"), STACK_FILE.as_bytes())?;
    add(&format!("{COMMON_DIRECTORY}/compose.yaml"), COMMON_FILE.as_bytes())?;

    let mut data = vec![0; size.file_bytes as usize];
    let mut state = 1_u64;
    for number in 0..size.files {
        for chunk in data.chunks_mut(8) {
            // Marsaglia's xorshift64.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
        }
        let path = if number < MOUNTED_FILES {
            format!("{STACK_DIRECTORY}/html/{number}")
        } else {
            format!("projects/{}/{}/{number}", number / FILES_PER_PROJECT, number / FILES_PER_DIRECTORY)
        };
        add(&path, &data)?;
    }
    Ok(out.flush()?)
}
