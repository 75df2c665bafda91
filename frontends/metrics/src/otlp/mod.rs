//! Exports metrics, events, audit records and rollouts every minute to a user-configured OpenTelemetry endpoint.
//!
//! Nothing is queued. After a failure, audit records, events and rollouts are read from the cluster again, and that
//! minute's metrics are dropped. Signals are exported independently, because a collector may accept only some of them.

mod audit;
mod endpoint;
mod events;
mod measured;
mod messages;
mod rollouts;
#[cfg(test)]
mod tests;

pub use endpoint::OtlpEndpoint;

use super::MetricsSnapshot;
use super::cluster::is_leader;
use crate::Metrics;
use anyhow::{Context, Result};
use audit::AuditCursor;
use futures_util::future::LocalBoxFuture;
use prost::Message as _;
use rswarm_proto::v1 as pb;
use rswarm_system::wall_clock::now_ms;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

const EXPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after which events and rollouts are considered complete, since Raft log entries may still be in flight.
const SETTLE_DELAY_MS: u64 = 5_000;
/// How long a loss of exported data continues to be reported as a problem.
const LOSS_REPORT_PERIOD: Duration = Duration::from_secs(3600);

/// Exports telemetry from the daemon at `daemon` to `endpoint`, until the future is dropped. `problems` receives the
/// current failures and recent losses.
pub fn export_otlp(
    endpoint: OtlpEndpoint,
    daemon: PathBuf,
    problems: watch::Sender<BTreeSet<String>>,
) -> LocalBoxFuture<'static, ()> {
    // The future is boxed, so that it is compiled here and not in the crate that awaits it.
    Box::pin(export(endpoint, daemon, problems))
}

async fn export(endpoint: OtlpEndpoint, daemon: PathBuf, problems: watch::Sender<BTreeSet<String>>) {
    let mut rounds = interval_at(Instant::now() + EXPORT_INTERVAL, EXPORT_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let metrics = Metrics::new(daemon);
    let audit = AuditCursor::default();
    let now = now_ms();
    let mut exporter = Exporter { metrics, endpoint, audit, events_since_ms: now, rollouts_since_ms: now };
    let mut health = RecentLosses::default();
    loop {
        rounds.tick().await;
        let current = health.record(exporter.export_once().await, Instant::now());
        let before = problems.send_replace(current.clone());
        current.difference(&before).for_each(|problem| tracing::warn!(problem, "OTLP export failed"));
        if current.is_empty() && !before.is_empty() {
            tracing::info!("OTLP export recovered");
        }
    }
}

/// The result of exporting one signal: `Err` for a retryable failure, or `Ok(Some(description))` if data was dropped.
type ExportResult = Result<Option<String>>;

/// Recent losses of exported data: each description, with the time of its last occurrence.
#[derive(Default)]
struct RecentLosses(BTreeMap<String, Instant>);

impl RecentLosses {
    /// Records a round's outcomes, and returns the problems to report.
    fn record(&mut self, outcomes: Vec<ExportResult>, now: Instant) -> BTreeSet<String> {
        let mut problems = BTreeSet::new();
        for outcome in outcomes {
            match outcome {
                Ok(loss) => self.0.extend(loss.map(|loss| (loss, now))),
                Err(error) => _ = problems.insert(format!("{error:#}")),
            }
        }
        self.0.retain(|_, at| now.duration_since(*at) < LOSS_REPORT_PERIOD);
        problems.extend(self.0.keys().cloned());
        problems
    }
}

/// The OTLP exporter, with a cursor for each signal that is retried after a failure.
struct Exporter {
    metrics: Metrics,
    endpoint: OtlpEndpoint,
    audit: AuditCursor,
    events_since_ms: u64,
    rollouts_since_ms: u64,
}

impl Exporter {
    /// Sends the metrics, and on the leader also the new audit records, events and rollouts.
    async fn export_once(&mut self) -> Vec<ExportResult> {
        let snapshot = match MetricsSnapshot::collect(&self.metrics).await {
            Ok(snapshot) => snapshot,
            Err(error) => return vec![Err(error.into())],
        };
        let mut outcomes =
            vec![self.endpoint.send("metrics", measured::metrics(&snapshot).encode_to_vec()).await];
        let mut loss = None;
        let audit = self.audit.export(&self.metrics, &self.endpoint, &snapshot.status, &mut loss).await;
        outcomes.extend([audit.map(|()| None), Ok(loss)]);
        if !is_leader(&snapshot.status) {
            // Keep a follower's cursors one export interval in the past. If it becomes the leader, some events are sent
            // twice, but none are lost.
            let since_ms =
                snapshot.now_ms.saturating_sub(EXPORT_INTERVAL.as_millis() as u64 + SETTLE_DELAY_MS);
            self.events_since_ms = since_ms;
            self.rollouts_since_ms = since_ms;
        } else if let Some(cluster) = &snapshot.cluster {
            let until_ms = snapshot.now_ms.saturating_sub(SETTLE_DELAY_MS);
            outcomes.push(self.export_events(&snapshot.status, until_ms).await);
            outcomes.push(self.export_rollouts(&snapshot.status, &cluster.services.services, until_ms).await);
        }
        outcomes
    }

    async fn export_events(&mut self, status: &pb::StatusResponse, until_ms: u64) -> ExportResult {
        let until_ms = until_ms.max(self.events_since_ms);
        let mut loss = None;
        let events = events_since(&self.metrics, self.events_since_ms, until_ms).await?;
        if !events.is_empty() {
            let logs = events::logs(measured::cluster_resource(status), &events);
            loss = self.endpoint.send("logs", logs.encode_to_vec()).await?;
        }
        self.events_since_ms = until_ms;
        Ok(loss)
    }

    async fn export_rollouts(
        &mut self,
        status: &pb::StatusResponse,
        services: &[pb::Service],
        until_ms: u64,
    ) -> ExportResult {
        let until_ms = until_ms.max(self.rollouts_since_ms);
        let mut loss = None;
        let finished = rollouts::finished_rollouts(services, &(self.rollouts_since_ms..until_ms));
        if !finished.is_empty() {
            let tasks = fetch_tasks(&self.metrics, &finished).await?;
            let traces = rollouts::traces(measured::cluster_resource(status), &finished, &tasks);
            loss = self.endpoint.send("traces", traces.encode_to_vec()).await?;
        }
        self.rollouts_since_ms = until_ms;
        Ok(loss)
    }
}

/// Fetches these services' tasks with their histories, which the task list used for metrics omits.
async fn fetch_tasks(metrics: &Metrics, services: &[&pb::Service]) -> Result<Vec<pb::Task>> {
    let mut client = metrics.client().await?;
    let services = services.iter().map(|service| service.id.clone()).collect();
    let request = pb::ListTasksRequest { services, ..Default::default() };
    Ok(client.tasks(request).await.context("cannot read the tasks of rollouts")?.tasks)
}

async fn events_since(metrics: &Metrics, since_ms: u64, until_ms: u64) -> Result<Vec<pb::Event>> {
    let mut client = metrics.client().await?;
    let request = pb::EventsRequest { since_ms, until_ms, follow: false };
    let mut batches = client.events.events(request).await.context("cannot read events")?.into_inner();
    let mut events = Vec::new();
    while let Some(batch) = batches.message().await.context("cannot read events")? {
        events.extend(batch.events);
    }
    Ok(events)
}
