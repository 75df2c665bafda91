//! Asks nodes from time to time whether they have [room](rswarm_control::reconcile::backups::space) for the copies that backups
//! make.

use super::check::{record, wait_while};
use super::volume_run::connect_agent;
use crate::leader_runner::{Controller, Due, Term};
use rswarm_control::reconcile::backups::checks::Finding;
use rswarm_control::reconcile::backups::space::{Measurement, volumes_to_measure};
use rswarm_control::{NodeId, State, Timestamp};
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::Status;

const INTERVAL: Duration = Duration::from_secs(300);
/// The minimum pause after a measurement, as a multiple of its duration, because it visits every file.
const PAUSE_FACTOR: u32 = 20;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct SpaceController;

impl Controller for SpaceController {
    type Work = (NodeId, Vec<String>);

    const SCAN_INTERVAL: Duration = Duration::from_millis(500);

    fn due(state: &State, _: Timestamp) -> Due<Self::Work> {
        let work =
            volumes_to_measure(state).into_iter().map(|(node, volumes)| (node.to_string(), (node, volumes)));
        Due { work: work.collect(), wake_at: None }
    }

    async fn execute(&self, term: &Term, _: &str, (node, volumes): Self::Work) {
        let last_runs = |state: &State| -> Vec<Option<u64>> {
            volumes.iter().map(|volume| Some(state.backup_policy(volume)?.last.as_ref()?.run)).collect()
        };
        let runs_before = last_runs(&term.manager.cluster().state());
        let started_at = Instant::now();
        if let Ok(Err(error)) = timeout(MEASURE_TIMEOUT, measure(term, node, &volumes)).await {
            tracing::debug!(%node, error = error.message(), "cannot measure the space for backups");
        }
        sleep(started_at.elapsed() * PAUSE_FACTOR).await;

        // Whoever has freed some space is likely to run a backup next, and expects the warning to end.
        let is_same = |state: &State| {
            volumes_to_measure(state).get(&node) == Some(&volumes) && last_runs(state) == runs_before
        };
        let _ = timeout(INTERVAL, wait_while(term, Self::SCAN_INTERVAL, is_same)).await;
    }
}

async fn measure(term: &Term, node: NodeId, volumes: &[String]) -> Result<(), Status> {
    let request = pb::MeasureBackupSpaceRequest { volumes: volumes.to_vec() };
    let mut agent = connect_agent(&term.member, &term.manager, node).await?;
    let space = agent.measure_backup_space(request).await?.into_inner();
    let copy_bytes = space.copy_bytes.into_iter().filter(|(volume, _)| volumes.contains(volume)).collect();
    let measurement = Measurement { copy_bytes, available_bytes: space.available_bytes };

    for volume in volumes {
        let Some(policy) = term.manager.cluster().state().backup_policy(volume).cloned() else { continue };
        if let Some(is_short) =
            measurement.is_short(&policy).filter(|is_short| *is_short != policy.is_short_of_space)
        {
            record(term, volume, Finding::Space { is_short }).await?;
        }
    }
    Ok(())
}
