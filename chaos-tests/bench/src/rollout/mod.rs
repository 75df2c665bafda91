//! The pull of a new image by all nodes at the same time, compared with the pull by a single node.

mod registry;

use super::figure::Stat::{Median, Sum};
use super::figure::{Figure, Samples, figures};
use super::{log_progress, testbed::Testbed};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use registry::Registry;
use rswarm_chaos::process;
use rswarm_proto::v1 as pb;
use std::thread::available_parallelism;
use std::time::Instant;

pub const NODES: u8 = 5;
/// The size of the image in bytes, and its number of layers.
const IMAGE_BYTES: usize = 100_000_000;
const LAYERS: usize = 5;
/// The bytes that a registry sends per second over a link of 100 Mbit/s.
const SLOW_LINK_BYTES_PER_SECOND: u64 = 12_500_000;

/// The results under one set of conditions.
#[derive(Default)]
struct Case {
    one: Samples,
    all: Samples,
    ratio: Samples,
    cpu_seconds: Samples,
}

/// Measures `trials` times under three conditions: a registry behind a slow link; a fast registry, and nodes that
/// each have a dedicated CPU share, like separate machines; a fast registry, and nodes that share all CPUs.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let registry = Registry::open(testbed)?;
    let cpus = u32::try_from(available_parallelism()?.get())?;
    // One of six equal parts: five for the nodes, and one for the registry.
    let cpu_percent = cpus * 100 / (u32::from(NODES) + 1);
    let cases = [
        ("100 Mbit/s", Some(SLOW_LINK_BYTES_PER_SECOND), None),
        ("dedicated CPUs", None, Some(cpu_percent)),
        ("shared", None, None),
    ];
    let mut measured = [(); 3].map(|()| Case::default());
    let mut resent = Samples::default();
    for trial in 1..=trials {
        for ((name, rate, cpu_percent), case) in cases.iter().zip(&mut measured) {
            registry.set_rate_limit(*rate);
            for node in testbed.names() {
                let cpu_percent = *cpu_percent;
                testbed.with_lab(node, move |lab, node| lab.set_cpu(node, cpu_percent)).await?;
            }
            let single_node = pull(testbed, &registry, &testbed.names()[..1]).await?;
            let all_nodes = pull(testbed, &registry, testbed.names()).await?;
            log_progress(&format!(
                "rollout {trial} of {trials}, {name}: one node {:.2} s, {NODES} nodes {:.2} s; {} blobs sent more than \
                 once",
                single_node.seconds,
                all_nodes.seconds,
                single_node.repeated + all_nodes.repeated
            ));
            case.one.push(single_node.seconds);
            case.all.push(all_nodes.seconds);
            case.ratio.push(all_nodes.seconds / single_node.seconds);
            case.cpu_seconds.push(all_nodes.cpu_seconds);
            resent.push((single_node.repeated + all_nodes.repeated) as f64);
        }
    }
    let [limited, dedicated, shared] = &measured;
    Ok(figures([
        (
            "rollout.line.one_s",
            "a new image of 100 MB on one node, 100 Mbit/s",
            Median,
            &limited.one,
            "s",
            "",
        ),
        ("rollout.line.five_s", "the same on five nodes at once", Median, &limited.all, "s", ""),
        ("rollout.line.ratio", "five nodes relative to one", Median, &limited.ratio, "", "<=1.5"),
        (
            "rollout.own.one_s",
            "on one node that has a sixth of the CPUs to itself, a fast registry",
            Median,
            &dedicated.one,
            "s",
            "",
        ),
        ("rollout.own.five_s", "the same on five such nodes", Median, &dedicated.all, "s", ""),
        ("rollout.own.ratio", "five nodes relative to one", Median, &dedicated.ratio, "", "<=1.5"),
        ("rollout.shared.one_s", "on one node with this whole machine", Median, &shared.one, "s", ""),
        ("rollout.shared.five_s", "on five nodes that share it", Median, &shared.all, "s", ""),
        ("rollout.shared.ratio", "five nodes relative to one", Median, &shared.ratio, "", "<=1.5"),
        ("rollout.shared.busy_s", "CPU time per node", Median, &shared.cpu_seconds, "s", ""),
        ("rollout.sent_again", "blobs that the registry sent more than once", Sum, &resent, "blobs", "<=0"),
    ]))
}

/// The results of a pull by several nodes at the same time.
struct PullResult {
    /// Seconds until the last node had its image.
    seconds: f64,
    /// The mean CPU time of a node, in seconds.
    cpu_seconds: f64,
    /// Blobs that the registry sent more than once.
    repeated: usize,
}

/// Makes these nodes pull a new image at the same time.
async fn pull(testbed: &Testbed, registry: &Registry, nodes: &[String]) -> Result<PullResult> {
    let reference = tokio::task::block_in_place(|| registry.publish_image(IMAGE_BYTES, LAYERS))?;
    let mut clients = Vec::new();
    for node in nodes {
        clients.push(testbed.client(node).await?);
    }
    let ticks = || -> Result<u64> {
        nodes.iter().map(|node| Ok(process::usage(testbed.daemon_pid(node)?)?.ticks)).sum()
    };
    let before = ticks()?;
    let started_at = Instant::now();
    let pulls = clients.iter_mut().map(|client| async {
        let request = pb::PullImageRequest { reference: reference.clone(), ..Default::default() };
        let mut progress =
            client.local.pull_image(request).await.context("cannot pull the image")?.into_inner();
        let mut last = String::new();
        while let Some(message) = progress.message().await.context("the pull failed")? {
            last = message.digest;
        }
        ensure!(!last.is_empty(), "the pull ended without a result");
        Ok(())
    });
    try_join_all(pulls).await?;
    let seconds = started_at.elapsed().as_secs_f64();
    let per_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.unwrap_or(100);
    let cpu_seconds = (ticks()? - before) as f64 / per_second as f64 / nodes.len() as f64;
    Ok(PullResult { seconds, cpu_seconds, repeated: registry.repeated_blobs() })
}
