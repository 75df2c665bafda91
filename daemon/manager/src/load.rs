//! The leader's loop for canary analysis and autoscaling, based on the nodes' load reports. It sleeps while no service
//! uses either feature.

use super::cluster::Cluster;
use super::leader::{HeartbeatMonitor, wait_for_change};
use rswarm_base::clock;
use rswarm_control::ids::{NodeId, ServiceId};
use rswarm_control::reconcile::autoscale::Autoscaler;
use rswarm_control::reconcile::canary;
use rswarm_control::rules::load::{LoadReport, LoadReports};
use rswarm_control::state::{Change, State};
use rswarm_control::time::{Timestamp, WallTime};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const EVALUATION_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of pending requests to scale a service up from zero. Excess requests are dropped, because
/// gateways repeat them.
const WAKE_REQUESTS_MAX: usize = 10_000;

/// The load reports and autoscaler state that this manager has collected as leader.
#[derive(Default)]
pub struct LoadMonitor {
    load_state: Mutex<LoadState>,
    wake_requested: Notify,
}

#[derive(Default)]
struct LoadState {
    reports: LoadReports,
    autoscaler: Autoscaler,
    /// The cluster time of the last evaluation.
    cluster_time: Timestamp,
    /// The services to scale up from zero, each with the IP address of a client whose request is waiting.
    wake_requests: BTreeMap<ServiceId, String>,
}

impl LoadMonitor {
    /// Replaces a node's report.
    pub fn record(&self, node: NodeId, report: LoadReport) {
        let mut load_state = self.lock();
        let now = clock::cluster_time_after(load_state.cluster_time);
        load_state.reports.record(node, report, now);
    }

    /// Requests that an idle service be scaled up from zero, because `client` is waiting for it.
    pub fn wake(&self, service: ServiceId, client: String) {
        let mut load_state = self.lock();
        if load_state.wake_requests.len() < WAKE_REQUESTS_MAX {
            load_state.wake_requests.insert(service, client);
        }
        self.wake_requested.notify_one();
    }

    /// Reads the reports and the autoscaler's history.
    pub fn inspect<T>(&self, read: impl FnOnce(&LoadReports, &Autoscaler) -> T) -> T {
        let load_state = self.lock();
        read(&load_state.reports, &load_state.autoscaler)
    }

    fn lock(&self) -> MutexGuard<'_, LoadState> {
        self.load_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LoadState {
    fn wake_services(&mut self, state: &State, now: Timestamp) -> Vec<Change> {
        let requests = std::mem::take(&mut self.wake_requests).into_iter();
        requests.filter_map(|(service, client)| self.autoscaler.wake(state, service, &client, now)).collect()
    }

    fn evaluate(&mut self, state: &State, now: Timestamp, wall: Option<WallTime>) -> Vec<Change> {
        self.cluster_time = state.cluster_time();
        self.reports.prune(now);
        let mut changes = canary::evaluate(state, &self.reports, now);
        if let Some(wall) = wall {
            changes.extend(self.autoscaler.evaluate(state, &self.reports, now, wall));
        }
        changes
    }
}

/// Evaluates canaries and autoscaling for one term as leader.
pub(super) async fn run(cluster: Cluster, heartbeats: Arc<HeartbeatMonitor>) {
    let monitor = cluster.load();
    // Reset the autoscaler's history, because another leader may have scaled services since this manager's last term.
    monitor.lock().autoscaler = Autoscaler::default();
    let elected_at = clock::cluster_time_after(cluster.state().cluster_time());
    monitor.lock().reports.begin_term(elected_at);
    let mut due = Instant::now();
    loop {
        commit_each(&cluster, |state, now| monitor.lock().wake_services(state, now)).await;
        if Instant::now() >= due {
            let wall = heartbeats.wall_time(&cluster);
            commit_each(&cluster, |state, now| monitor.lock().evaluate(state, now, wall)).await;
            due = Instant::now() + EVALUATION_INTERVAL;
        }
        let next_evaluation = async {
            tokio::time::sleep_until(due).await;
            let state = cluster.state();
            if state
                .services()
                .all(|service| service.autoscale.is_none() && service.traffic_split().is_none())
            {
                wait_for_change(&cluster, state).await;
            }
        };
        tokio::select! {
            () = next_evaluation => {}
            () = monitor.wake_requested.notified() => {}
        }
    }
}

/// Commits each change as its own log entry, so that a stale change does not block the others. The next evaluation
/// retries any that were not applied.
async fn commit_each(cluster: &Cluster, decide: impl FnOnce(&State, Timestamp) -> Vec<Change>) {
    let state = cluster.state();
    let now = clock::cluster_time_after(state.cluster_time());
    for change in decide(&state, now) {
        if let Err(error) = cluster.commit(vec![change], now).await {
            tracing::debug!(%error, "cannot propose a canary or scaling decision");
            return;
        }
    }
}
