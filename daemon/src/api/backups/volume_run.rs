//! Starts and monitors a volume's backup on its node, and stops the volume's tasks while the node requests that.

use super::driver::{RETRY_DELAY, RunDriver};
use crate::member::Member;
use futures_util::future::join_all;
use pb::backup_agent_client::BackupAgentClient;
use rswarm_base::backups::store;
use rswarm_base::rpc::dial::Purpose;
use rswarm_control::admission::BackupAction;
use rswarm_control::model::{BackupResult, Consistency, namespace_of};
use rswarm_control::{NodeId, reconcile::backups};
use rswarm_manager::Manager;
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::{Code, Status};

/// The timeout for a call to the node, and for each status report. Nodes report at least once a second.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// A backup fails after this long without a status report, even if its node still sends heartbeats.
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);
/// The maximum number of attempts per backup, so that a backup that crashes the node's daemon is not restarted forever.
const ATTEMPTS_MAX: usize = 100;

/// Starts the backup on `node`, or reattaches if it has already started. Returns the node's result, or the reason why
/// there is none.
pub(super) async fn run_on_node(
    driver: &RunDriver<'_>,
    node: NodeId,
    destinations: Vec<pb::BackupDestination>,
) -> Result<BackupResult, String> {
    let job = build_job(driver, destinations)?;
    // Grant the node access to each destination. Errors are ignored here: that destination then fails on the node,
    // without affecting the others.
    let mut grants = Vec::new();
    for destination in &job.destinations {
        grants.push(timeout(
            RESPONSE_TIMEOUT,
            store::grant(driver.member.dialer(), destination, &job.volume, node, true),
        ));
    }
    let _grants = join_all(grants).await;
    let mut reported_at = Instant::now();
    let mut attempts = 0;
    loop {
        let error = match attach(driver, node, job.clone(), &mut reported_at).await {
            Ok(result) => return BackupResult::try_from(result).map_err(|error| error.to_string()),
            Err(error) => error,
        };
        attempts += 1;
        let reason = match error.code() {
            Code::Unimplemented => "it runs an rswarm version without backups; upgrade it first",
            Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition => error.message(),
            _ if reported_at.elapsed() > UNREACHABLE_MAX || attempts == ATTEMPTS_MAX => error.message(),
            _ => {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let host =
            driver.manager.cluster().state().node(node).map_or(node.to_string(), |it| it.hostname.clone());
        return Err(format!("cannot run the backup on {host}: {reason}"));
    }
}

/// Asks the node to cancel the backup. If the request is lost, the node cancels it anyway once no leader is watching
/// it.
pub(super) async fn cancel(driver: &RunDriver<'_>, node: NodeId) {
    let request = pb::WatchBackupRequest { volume: driver.policy.volume.clone(), run: driver.run.id };
    let call = async {
        connect_agent(driver.member, driver.manager, node).await?.cancel_volume_backup(request).await
    };
    if let Err(error) = with_timeout(call).await {
        tracing::debug!(%node, error = error.message(), "cannot cancel a backup");
    }
}

fn build_job(
    driver: &RunDriver<'_>,
    destinations: Vec<pb::BackupDestination>,
) -> Result<pb::VolumeBackupJob, String> {
    let RunDriver { member, manager, policy, run, .. } = driver;
    let service = if policy.spec.has_hooks() {
        backups::hook_service(&manager.cluster().state(), &policy.volume, &policy.spec)?
    } else {
        None
    };
    Ok(pb::VolumeBackupJob {
        volume: policy.volume.clone(),
        run: run.id,
        generation: run.generation,
        cluster: member.cluster.to_string(),
        time_ms: run.started_at.0,
        since_ms: manager.cluster().state().namespace_created_at(namespace_of(&policy.volume)).0,
        spec: Some((&policy.spec).into()),
        destinations,
        hook_service: service.map(|service| service.id.to_string()).unwrap_or_default(),
    })
}

async fn attach(
    driver: &RunDriver<'_>,
    node: NodeId,
    job: pb::VolumeBackupJob,
    reported_at: &mut Instant,
) -> Result<pb::BackupResult, Status> {
    let call =
        async { connect_agent(driver.member, driver.manager, node).await?.run_volume_backup(job).await };
    let mut reports = with_timeout(call).await?.into_inner();
    let report_progress = driver.progress_reporter();
    while let Some(report) = with_timeout(reports.message()).await? {
        *reported_at = Instant::now();
        if let Some(result) = report.result {
            return Ok(result);
        }
        if let Some(progress) = report.progress {
            report_progress(progress);
        }
        let stop = report.needs_writers_stopped;
        if stop && driver.policy.spec.consistency != Consistency::Stop {
            return Err(Status::failed_precondition(
                "the policy no longer allows stopping the volume's tasks",
            ));
        }
        let recorded =
            driver.manager.cluster().state().backup_run(&driver.policy.volume).map(|run| run.stops_writers);
        if recorded != Some(stop) {
            driver.record(BackupAction::StopWriters { run: driver.run.id, stop }).await;
        }
    }
    Err(Status::unavailable("the node's daemon has stopped"))
}

pub(super) async fn connect_agent(
    member: &Member,
    manager: &Manager,
    node: NodeId,
) -> Result<BackupAgentClient, Status> {
    let live_node = manager.cluster().state().node(node).filter(|node| !node.status.is_lost()).cloned();
    let live_node = live_node.ok_or_else(|| Status::unavailable("the node is down"))?;
    let channel = member.dialer().probed_channel(&node.to_string(), &live_node.addr, Purpose::Calls).await;
    channel.map(BackupAgentClient::new).map_err(|error| Status::unavailable(format!("{error:#}")))
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(RESPONSE_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| Err(Status::unavailable("the node is not responding")))
}
