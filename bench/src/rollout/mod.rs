//! The pull of a new image by all nodes at the same time, compared with the pull by a single node.

mod registry;

use super::figure::Of::{Median, Sum};
use super::figure::{Figure, Samples, figures};
use super::{note, site::Site};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use registry::Registry;
use rswarm_chaos::process;
use rswarm_proto::v1 as pb;
use std::thread::available_parallelism;
use std::time::Instant;

pub const NODES: u8 = 5;
/// The size of the image in bytes, and its number of layers.
const BYTES: usize = 100_000_000;
const LAYERS: usize = 5;
/// The bytes that a registry sends per second over a line of 100 Mbit/s.
const LINE: u64 = 12_500_000;

/// The results under one set of conditions.
#[derive(Default)]
struct Case {
    one: Samples,
    all: Samples,
    ratio: Samples,
    busy: Samples,
}

/// Measures `trials` times under three conditions: a registry behind a slow link; a fast registry, and nodes that
/// each have a dedicated CPU share, like separate machines; a fast registry, and nodes that share all CPUs.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let registry = Registry::open(site)?;
    let cpus = u32::try_from(available_parallelism()?.get())?;
    // One of six equal parts: five for the nodes, and one for the registry.
    let part = cpus * 100 / (u32::from(NODES) + 1);
    let cases =
        [("100 Mbit/s", Some(LINE), None), ("own processors", None, Some(part)), ("shared", None, None)];
    let mut measured = [(); 3].map(|()| Case::default());
    let mut again = Samples::default();
    for trial in 1..=trials {
        for ((name, line, part), case) in cases.iter().zip(&mut measured) {
            registry.limit(*line);
            for node in site.names() {
                let part = *part;
                site.with(node, move |lab, node| lab.set_cpu(node, part)).await?;
            }
            let one = pull(site, &registry, &site.names()[..1]).await?;
            let all = pull(site, &registry, site.names()).await?;
            note(&format!(
                "roll-out {trial} of {trials}, {name}: one node {:.2} s, {NODES} nodes {:.2} s; {} blobs sent more than \
                 once",
                one.seconds,
                all.seconds,
                one.repeated + all.repeated
            ));
            case.one.push(one.seconds);
            case.all.push(all.seconds);
            case.ratio.push(all.seconds / one.seconds);
            case.busy.push(all.busy);
            again.push((one.repeated + all.repeated) as f64);
        }
    }
    let [line, own, shared] = &measured;
    Ok(figures([
        ("rollout.line.one_s", "a new image of 100 MB on one node, 100 Mbit/s", Median, &line.one, "s", ""),
        ("rollout.line.five_s", "the same on five nodes at once", Median, &line.all, "s", ""),
        ("rollout.line.ratio", "how many times as long", Median, &line.ratio, "", "<=1.5"),
        (
            "rollout.own.one_s",
            "on one node that has a sixth of the processors to itself, a fast registry",
            Median,
            &own.one,
            "s",
            "",
        ),
        ("rollout.own.five_s", "the same on five, each with as much", Median, &own.all, "s", ""),
        ("rollout.own.ratio", "how many times as long", Median, &own.ratio, "", "<=1.5"),
        ("rollout.shared.one_s", "on one node with this whole machine", Median, &shared.one, "s", ""),
        ("rollout.shared.five_s", "on five nodes that share it", Median, &shared.all, "s", ""),
        ("rollout.shared.ratio", "how many times as long", Median, &shared.ratio, "", "<=1.5"),
        ("rollout.shared.busy_s", "processor time of each of the five for it", Median, &shared.busy, "s", ""),
        ("rollout.sent_again", "blobs that the registry sent more than once", Sum, &again, "blobs", "<=0"),
    ]))
}

/// The results of a pull by several nodes at the same time.
struct Pulled {
    /// Seconds until the last node had its image.
    seconds: f64,
    /// The mean CPU time of a node, in seconds.
    busy: f64,
    /// Blobs that the registry sent more than once.
    repeated: usize,
}

/// Makes these nodes pull a new image at the same time.
async fn pull(site: &Site, registry: &Registry, nodes: &[String]) -> Result<Pulled> {
    let reference = tokio::task::block_in_place(|| registry.offer(BYTES, LAYERS))?;
    let mut clients = Vec::new();
    for node in nodes {
        clients.push(site.client(node).await?);
    }
    let ticks =
        || -> Result<u64> { nodes.iter().map(|node| Ok(process::usage(site.daemon(node)?)?.ticks)).sum() };
    let before = ticks()?;
    let begun = Instant::now();
    let pulls = clients.iter_mut().map(|client| async {
        let request = pb::PullImageRequest { reference: reference.clone(), ..Default::default() };
        let mut progress = client.local.pull_image(request).await.context("cannot pull")?.into_inner();
        let mut last = String::new();
        while let Some(message) = progress.message().await.context("the pull broke off")? {
            last = message.digest;
        }
        ensure!(!last.is_empty(), "the pull ended without a result");
        Ok(())
    });
    try_join_all(pulls).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let per_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.unwrap_or(100);
    let busy = (ticks()? - before) as f64 / per_second as f64 / nodes.len() as f64;
    Ok(Pulled { seconds, busy, repeated: registry.repeated() })
}
