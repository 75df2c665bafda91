//! `rswarm volume move data --to n2`

use super::cluster;
use crate::output::units;
use crate::service::wait;
use crate::{Client, Context, Failure, pb};
use anyhow::{Context as _, Result};
use pb::change_volume_request::{self as request, Action, Plain};
use rswarm_client::decode_all;
use rswarm_control::model::Service;
use rswarm_control::reconcile::volumes::is_awaited_after_move;
use rswarm_formats::short;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the cluster may have no leader before the command stops waiting.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Without a terminal, progress is printed in steps of this many percent.
const PROGRESS_STEP_PERCENT: u64 = 10;

/// Move a volume to another node, with the services that use it
#[derive(Debug, clap::Args)]
pub struct Move {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// Destination node [default: the eligible node with the fewest tasks]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Abort before stopping anything if the final copy pass is expected to take longer than this
    #[arg(long, value_name = "DURATION", value_parser = short::parse_duration)]
    max_downtime: Option<Duration>,
    /// Exit as soon as the move has started
    #[arg(short, long)]
    detach: bool,
    /// Abort the volume's move
    #[arg(long, conflicts_with_all = ["to", "max_downtime", "detach"])]
    cancel: bool,
}

impl Move {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let name = &self.volume;
        if self.cancel {
            cluster::change_volume(&mut client, name, Action::CancelMove(Plain {})).await?;
        } else {
            let to = match &self.to {
                Some(node) => client.resolve_node_name(node).await?,
                None => String::new(),
            };
            let limit =
                self.max_downtime.map_or(0, |time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX).max(1));
            let action = Action::Move(request::Move { to, downtime_max_ns: limit });
            let started = cluster::change_volume(&mut client, name, action)
                .await
                .with_context(|| format!("cannot move `{name}`"))?;
            cx.print_warnings(&started.warnings)?;
            if !self.detach {
                wait_for_move(cx, &mut client, name, &started.moving).await?;
            }
        }
        Ok(writeln!(cx.out, "{name}")?)
    }
}

/// Moves a volume to a node, or to any other node if `to` is empty, and waits for the move.
pub async fn move_to(cx: &mut Context, client: &mut Client, name: &str, to: String) -> Result<()> {
    let started =
        cluster::change_volume(client, name, Action::Move(request::Move { to, downtime_max_ns: 0 })).await;
    let started = started.with_context(|| format!("cannot move `{name}`"))?;
    cx.print_warnings(&started.warnings)?;
    wait_for_move(cx, client, name, &started.moving).await
}

/// Moves all movable volumes off a node, one move at a time. Volumes that must share a node move together.
pub async fn evacuate_node(cx: &mut Context, client: &mut Client, node: &str) -> Result<()> {
    let mut tried = std::collections::BTreeSet::new();
    let mut failures = Vec::new();
    loop {
        let response = cluster::list(client).await?;
        let Some(volume) = volumes_to_evacuate(&response, node).find(|volume| !tried.contains(&volume.name))
        else {
            break;
        };
        tried.insert(volume.name.clone());
        let moved = match volume.transfer {
            Some(_) => wait_for_move(cx, client, &volume.name, std::slice::from_ref(volume)).await,
            None => move_to(cx, client, &volume.name, String::new()).await,
        };
        match moved {
            Err(error) if crate::failure::exit_code(&error) == 1 => failures.push(format!("{error:#}")),
            moved => moved?,
        }
    }
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// The volumes that only this node has, and that can move.
pub fn volumes_to_evacuate<'a>(
    response: &'a pb::ListClusterVolumesResponse,
    node: &'a str,
) -> impl Iterator<Item = &'a pb::ClusterVolume> {
    let volumes = cluster::volumes_only_on(response, node).map(|(volume, _)| volume);
    volumes.filter(|volume| matches!(volume.kind(), pb::VolumeKind::Named | pb::VolumeKind::Anonymous))
}

/// Waits for a volume move, and then for the previously running services that use the volume.
async fn wait_for_move(
    cx: &mut Context,
    client: &mut Client,
    name: &str,
    moving_volumes: &[pb::ClusterVolume],
) -> Result<()> {
    let before = client.services(&[]).await.unwrap_or_default();
    let services = wait_for_transfer(cx, client, moving_volumes)
        .await
        .with_context(|| format!("`{name}` was not moved"))?;
    for (service, status) in decode_all::<_, Service>(before.services)?.iter().zip(before.statuses) {
        if services.contains(&service.spec.name)
            && is_awaited_after_move(service, status.running, status.desired)
        {
            let settled = wait::wait_for_convergence(
                cx,
                client,
                &service.spec.name,
                service.meta.version,
                &wait::WaitOptions::default(),
            )
            .await;
            settled.with_context(|| {
                format!("`{name}` was moved, but {} is not running yet", service.spec.name)
            })?;
        }
    }
    Ok(())
}

/// Shows the progress of a move until its volumes are on the target. Returns the services that use them.
async fn wait_for_transfer(
    cx: &mut Context,
    client: &mut Client,
    moving_volumes: &[pb::ClusterVolume],
) -> Result<BTreeSet<String>> {
    let Some(transfer) = moving_volumes.first().and_then(|volume| volume.transfer.as_ref()) else {
        return Ok(BTreeSet::new());
    };
    let mut progress = cx.new_progress();
    let mut last_response_at = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let listed = match cluster::list(client).await {
            Ok(listed) => listed,
            Err(_) if last_response_at.elapsed() < LEADER_TIMEOUT => continue,
            Err(error) => {
                return Err(error.context("the move may still complete; see `rswarm volume ls --cluster`"));
            }
        };
        last_response_at = Instant::now();
        let sizes = client.control.measure_volumes(pb::MeasureVolumesRequest { moves_only: true }).await;
        let sizes = sizes.map(tonic::Response::into_inner).unwrap_or_default().copies;
        let target = listed.node_names.get(&transfer.target).unwrap_or(&transfer.target);
        let mut lines = Vec::new();
        let mut services = BTreeSet::new();
        let mut is_done = true;
        for initial in moving_volumes {
            let now = listed
                .volumes
                .iter()
                .find(|listed| listed.name == initial.name)
                .context("the volume was removed")?;
            let volume = now.volume.as_ref().context("the volume was removed")?;
            let incoming = now
                .copies
                .iter()
                .filter_map(|it| it.copy.as_ref())
                .find(|it| it.generation == transfer.generation);
            let size =
                sizes.iter().find(|it| it.name == initial.name && it.generation == transfer.generation);
            let current = volume.transfer.as_ref().filter(|it| it.generation == transfer.generation);
            let has_arrived =
                volume.aborted != transfer.generation && volume.generation >= transfer.generation;
            let state = match current {
                Some(current) if current.finalizing => {
                    let estimate = Duration::from_nanos(incoming.map_or(0, |copy| copy.last_round_ns));
                    format!(
                        "stopping its tasks for the final copy pass, about {:.1} s",
                        estimate.as_secs_f64()
                    )
                }
                Some(_) => format_copy_progress(size, cx.is_terminal),
                None if has_arrived => "moved".to_owned(),
                None if volume.failure.is_empty() => {
                    return Err(Failure::general("the move was canceled").into());
                }
                None => {
                    return Err(Failure::general(&volume.failure)
                        .with_help("the volume's tasks keep running on the old copy")
                        .into());
                }
            };
            let is_stored =
                volume.origin() == pb::VolumeOrigin::Stored || volume.generation > transfer.generation;
            is_done &= current.is_none() && is_stored;
            lines.push(format!("{} to {target}: {state}", initial.name));
            services.extend(now.services.iter().cloned());
        }
        progress.redraw(&mut cx.err, lines)?;
        if is_done {
            return Ok(services);
        }
    }
}

fn format_copy_progress(size: Option<&pb::measure_volumes_response::Copy>, is_live: bool) -> String {
    let Some(size) = size.filter(|size| size.total_bytes > 0) else { return "preparing".to_owned() };
    let percent = (size.bytes.saturating_mul(100) / size.total_bytes).min(100);
    let percent = if is_live { percent } else { percent / PROGRESS_STEP_PERCENT * PROGRESS_STEP_PERCENT };
    format!("copying, {percent}% of {}", units::size(size.total_bytes))
}
