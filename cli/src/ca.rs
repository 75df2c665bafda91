//! `rswarm ca --rotate`

use super::output::units::{ago, duration, now_ms, parse_duration};
use crate::output::{Struct, Value, inspect};
use crate::{Answered, Client, Context, Exit, Failure, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;
use std::time::{Duration, Instant};

/// Print the cluster's root certificate, or replace it
///
/// With --rotate every node gets a certificate of a new root, and everything keeps running. First all
/// reachable nodes trust the new root, then it signs certificates, and when the last node has one of them, the
/// old root is no longer trusted. Join tokens are new from then on. The rotation waits for nodes that are
/// unreachable.
#[derive(Debug, clap::Args)]
pub struct Ca {
    /// Replace the root certificate
    #[arg(long, conflicts_with = "finish")]
    rotate: bool,
    /// End a rotation without the unreachable nodes, which must then join again
    #[arg(long)]
    finish: bool,
    /// Return at once, without waiting
    #[arg(short, long, requires = "rotate")]
    detach: bool,
    /// Show nothing while waiting
    #[arg(short, long)]
    quiet: bool,
    /// `json`, or a template such as '{{.Digest}}', in place of the certificate
    #[arg(short, long, value_name = "FORMAT", conflicts_with_all = ["rotate", "finish"])]
    format: Option<String>,
    /// Wait no longer than this
    #[arg(long = "timeout", value_name = "DURATION", value_parser = parse_duration, default_value = "10m")]
    timeout: Duration,
}

/// The pause before another try, after the manager that reported the progress has gone.
const AGAIN: Duration = Duration::from_millis(200);

impl Ca {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        if self.finish {
            let ended = client.control.end_rotation(pb::EndRotationRequest {}).await;
            ended.answered().context("cannot end the rotation")?;
            writeln!(cx.out, "The old root certificate is trusted no more.")?;
            return Ok(());
        }
        if !self.rotate {
            let cluster = client.control.get_cluster(pb::GetClusterRequest {}).await.answered()?;
            if let Some(format) = self.format {
                let text = inspect::print(&[view(&cluster)], Some(&format))?;
                return cx.print(&text);
            }
            cx.print(&cluster.ca_cert_pem)?;
            if let Some(progress) = cluster.rotation.filter(|_| !self.quiet) {
                lines(&progress, now_ms()).iter().try_for_each(|line| writeln!(cx.err, "{line}"))?;
            }
            return Ok(());
        }
        let begun = client.control.rotate_root(pb::RotateRootRequest {}).await;
        let digest = begun.answered().context("cannot rotate the root certificate")?.digest;
        if !self.detach {
            self.wait(cx, &mut client).await?;
        }
        writeln!(cx.out, "{digest}")?;
        Ok(())
    }

    async fn wait(&self, cx: &mut Context, client: &mut Client) -> Result<()> {
        let (started, mut progress) = (Instant::now(), cx.progress());
        let deadline = tokio::time::sleep(self.timeout);
        tokio::pin!(deadline);
        let mut last = pb::RotationProgress::default();
        'watching: loop {
            let mut stream = client.control.watch_rotation(pb::WatchRotationRequest {}).await.answered()?;
            loop {
                tokio::select! {
                    message = stream.message() => match message {
                        Ok(Some(now)) if now.rotating => {
                            if !self.quiet {
                                progress.show(&mut cx.err, lines(&now, now_ms()))?;
                            }
                            last = now;
                        }
                        Ok(Some(_)) => break 'watching,
                        // Another manager leads now, and continues the rotation.
                        Ok(None) | Err(_) => break,
                    },
                    () = &mut deadline => return Err(self.timed_out(&last).into()),
                    _ = tokio::signal::ctrl_c() => {
                        let failure = Failure::new(Exit::Interrupted, "interrupted; the rotation goes on in the background");
                        return Err(failure.help("`rswarm ca` says how far it is").into());
                    }
                }
            }
            tokio::select! {
                () = &mut deadline => return Err(self.timed_out(&last).into()),
                () = tokio::time::sleep(AGAIN) => {}
            }
        }
        if !self.quiet {
            progress.clear(&mut cx.err)?;
            let took = Duration::from_millis(started.elapsed().as_millis() as u64);
            writeln!(
                cx.err,
                "all nodes have certificates of the new root, and the old one is trusted no more ({})",
                duration(took)
            )?;
        }
        Ok(())
    }

    fn timed_out(&self, last: &pb::RotationProgress) -> Failure {
        let waits = lines(last, now_ms()).into_iter().next_back().unwrap_or_default();
        let words = format!("the rotation has not ended within {}: {}", duration(self.timeout), waits.trim());
        Failure::new(Exit::TimedOut, words).help(
            "it goes on in the background: bring back who is away, remove it with `rswarm node rm --force`, or end \
             the rotation without it with `rswarm ca --finish`",
        )
    }
}

fn view(cluster: &pb::GetClusterResponse) -> Value {
    let status = |node: &pb::rotation_progress::Awaited| format!("{:?}", node.status()).to_lowercase();
    let awaited = |node: &pb::rotation_progress::Awaited| {
        Struct::new("awaited node")
            .with("NodeID", &node.node_id)
            .with("Hostname", &node.hostname)
            .with("State", status(node))
            .with("Since", Value::time_ms(node.since_ms))
    };
    let rotation = cluster.rotation.as_ref().map_or(Value::Nil, |rotation| {
        Struct::new("rotation")
            .with("Digest", &rotation.digest)
            .with("BeganAt", Value::time_ms(rotation.began_at_ms))
            .with("Signs", rotation.signs)
            .with("Nodes", rotation.nodes)
            .with("Trusting", rotation.trusting)
            .with("Moved", rotation.moved)
            .with("AwaitedCount", rotation.awaited_count)
            .with("Awaited", Value::from(rotation.awaited.iter().map(awaited).collect::<Vec<_>>()))
            .into()
    });
    Struct::new("root certificate")
        .with("ClusterID", &cluster.cluster_id)
        .with("Digest", &cluster.ca_digest)
        .with("Certificate", &cluster.ca_cert_pem)
        .with("RootRotation", rotation)
        .into()
}

/// The progress of the rotation, for people.
fn lines(progress: &pb::RotationProgress, now_ms: u64) -> Vec<String> {
    let pb::RotationProgress { digest, signs, nodes, trusting, moved, awaited, awaited_count, .. } = progress;
    let mut lines = vec![
        format!("next root certificate: {digest}"),
        format!("trust it: {trusting} of {nodes} nodes"),
        format!("have a certificate of it: {moved} of {nodes} nodes"),
    ];
    let names = awaited.iter().map(|node| {
        let ready = node.status() == pb::NodeStatus::Ready;
        let state = format!("{:?}", node.status()).to_lowercase();
        let since =
            if ready { String::new() } else { format!(" ({state} since {})", ago(node.since_ms, now_ms)) };
        format!("{}{since}", node.hostname)
    });
    let names: Vec<String> = names.collect();
    let more = (*awaited_count as usize).saturating_sub(names.len());
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    if !names.is_empty() {
        let until = if *signs { "the end" } else { "the new root signs" };
        lines.push(format!("before {until} it waits for {}{more}", names.join(", ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_the_nodes_that_are_waited_for() {
        let awaited = |hostname: &str, status: pb::NodeStatus| pb::rotation_progress::Awaited {
            hostname: hostname.into(),
            status: status.into(),
            since_ms: 60_000,
            ..Default::default()
        };
        let progress = pb::RotationProgress {
            rotating: true,
            digest: "d1".into(),
            signs: true,
            nodes: 5,
            trusting: 4,
            moved: 2,
            awaited: vec![awaited("w1", pb::NodeStatus::Ready), awaited("w2", pb::NodeStatus::Down)],
            awaited_count: 3,
            ..Default::default()
        };
        assert_eq!(
            lines(&progress, 70_000),
            [
                "next root certificate: d1",
                "trust it: 4 of 5 nodes",
                "have a certificate of it: 2 of 5 nodes",
                "before the end it waits for w1, w2 (down since 10 seconds ago) and 1 more",
            ]
        );
    }
}
