//! `rswarm logs --grep` over 1 GB of uncompressed logs on three nodes, compared with one `grep` per node on the same
//! files. The files are in the page cache.

use super::figure::{Figure, Samples, Stat, figures};
use super::log_progress;
use super::testbed::Testbed;
use super::volume_move::{anonymous_bytes_of, sample_during};
use anyhow::{Context, Result, ensure};
use rswarm_chaos::lab::Lab;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub const NODES: u8 = 3;

const LOG_BYTES: usize = 1_000_000_000;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
const PATTERNS: [&str; 2] = ["connection refused", "status=5[0-9]+ .*(refused|reset)"];

/// Searches for each pattern `trials` times.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let node = |name| anyhow::Ok((testbed.daemon_pid(name)?, PathBuf::from(testbed.state_dir(name))));
    let nodes = [node("n1")?, node("n2")?, node("n3")?];
    testbed.with_lab("n1", move |lab, _| measure(lab, &nodes, trials)).await
}

fn measure(lab: &Lab, nodes: &[(i32, PathBuf)], trials: usize) -> Result<Vec<Figure>> {
    let rswarm = |args: &[&str]| lab.node("n1").rswarm_within(args, COMMAND_TIMEOUT)?.ok();
    rswarm(&["service", "create", "--name", "web", "--mode", "global", "rswarm/demo"])?;
    let files = nodes.iter().map(|(_, state)| write_log(state)).collect::<Result<Vec<_>>>()?;
    let memory_bytes = || nodes.iter().map(|(daemon, _)| anonymous_bytes_of(*daemon)).sum::<Option<u64>>();
    let before = memory_bytes().context("cannot read the daemons' memory usage")?;
    let [mut time, mut literal, mut regex, mut memory] = <[Samples; 4]>::default();
    for (pattern, ratio) in PATTERNS.into_iter().zip([&mut literal, &mut regex]) {
        for _ in 0..trials {
            let (expected, grep_time) = timed(|| grep(pattern, &files))?;
            let (search, sizes) =
                sample_during(|| timed(|| rswarm(&["logs", "--grep", pattern])), memory_bytes);
            let (output, elapsed) = search?;
            let match_count = output.lines().count();
            ensure!(match_count == expected, "rswarm found {match_count} lines, but grep found {expected}");
            log_progress(&format!(
                "{pattern}: {match_count} lines; rswarm {elapsed:.2?}, grep {grep_time:.2?}"
            ));
            time.push(elapsed.as_secs_f64() * 1e3);
            ratio.push(elapsed.as_secs_f64() / grep_time.as_secs_f64());
            memory.push(sizes.into_iter().max().unwrap_or(before).saturating_sub(before) as f64 / 1e6);
        }
    }
    Ok(figures([
        ("logs.search_ms", "searching 1 GB on three nodes", Stat::Median, &time, "ms", ""),
        (
            "logs.literal_vs_grep",
            "time as a multiple of grep's, literal text",
            Stat::Median,
            &literal,
            "ratio",
            "<=2",
        ),
        ("logs.regex_vs_grep", "the same for a regular expression", Stat::Median, &regex, "ratio", "<=2"),
        ("logs.search_memory_mb", "extra memory of all daemons", Stat::Max, &memory, "MB", "<=100"),
    ]))
}

fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let started_at = Instant::now();
    Ok((work()?, started_at.elapsed()))
}

/// Gives the node's only container a rotated access log, with one error in 10,000 lines.
fn write_log(state: &Path) -> Result<PathBuf> {
    let container =
        fs::read_dir(state.join("containers/containers"))?.next().context("a node has no container")??;
    let mut block = String::new();
    for line in 0..10_000_u64 {
        let id = line.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let outcome = if line == 0 { "502 connection refused" } else { "200 request completed" };
        writeln!(
            block,
            "2026-01-01T00:00:00.{line:09}Z stdout F GET /orders/{line} trace={id:x} status={outcome}"
        )?;
    }
    let path = container.path().join("log.1");
    let mut file = File::create(&path)?;
    for _ in 0..LOG_BYTES.div_ceil(block.len() * usize::from(NODES)) {
        file.write_all(block.as_bytes())?;
    }
    file.sync_all()?;
    Ok(path)
}

/// Counts the matches, in all files at once.
fn grep(pattern: &str, files: &[PathBuf]) -> Result<usize> {
    let start = |file| {
        Command::new("grep")
            .args(["-cE", pattern])
            .arg(file)
            .env("LC_ALL", "C")
            .stdout(Stdio::piped())
            .spawn()
    };
    let children = files.iter().map(start).collect::<Result<Vec<_>, _>>().context("cannot run grep")?;
    let mut count = 0;
    for child in children {
        count += String::from_utf8(child.wait_with_output()?.stdout)?.trim().parse::<usize>()?;
    }
    Ok(count)
}
