//! Load measurements for canaries and autoscaling. They stay in the leader's memory; only decisions enter the log.

pub mod failures;
mod report;

pub use report::{
    CanaryTraffic, Comparison, CpuSample, Histogram, LATENCY_BOUNDS_MS, LoadReport, Outcomes, RequestLoad,
    SILENCE_BOUNDS_MS,
};

use crate::ids::{NodeId, ServiceId, TaskId};
use crate::model::NodeStatus;
use crate::state::State;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often a node reports while it has something to report.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// How long a report counts as current.
const REPORT_LIFETIME: Duration = Duration::from_secs(15);

/// The latest report of each node, with the time of its arrival.
#[derive(Clone, Debug, Default)]
pub struct LoadReports {
    latest: BTreeMap<NodeId, (Timestamp, LoadReport)>,
    /// When this leader began to listen.
    since: Option<Timestamp>,
}

/// What the gateways report about one service.
#[derive(Debug)]
pub struct GatewayReports<'a, T> {
    /// The current reports, with the times of their arrival.
    pub current: Vec<(Timestamp, &'a T)>,
    /// The ready nodes without a current report.
    pub missing: Vec<NodeId>,
}

impl LoadReports {
    /// Records that this manager has become the leader.
    pub fn begin_term(&mut self, now: Timestamp) {
        self.since = Some(now);
    }

    /// Whether the leader was elected after `start`, and so recently that a node may have neither reported its tasks
    /// nor been found missing.
    pub fn has_gap_since(&self, start: Timestamp, now: Timestamp) -> bool {
        self.since.is_some_and(|since| since > start && is_current(since, now))
    }

    /// Replaces a node's report.
    pub fn record(&mut self, node: NodeId, mut report: LoadReport, now: Timestamp) {
        report.cpu.sort_unstable_by_key(|sample| sample.task);
        report.requests.sort_unstable_by_key(|load| load.service);
        report.canaries.sort_unstable_by_key(|traffic| traffic.service);
        self.latest.insert(node, (now, report));
    }

    /// Forgets the reports that are no longer current.
    pub fn prune(&mut self, now: Timestamp) {
        self.latest.retain(|_, (at, _)| is_current(*at, now));
    }

    /// The current sample of a task that runs on `node`, with the time of its arrival.
    pub fn cpu(&self, node: NodeId, task: TaskId, now: Timestamp) -> Option<(Timestamp, &CpuSample)> {
        let (at, report) = self.current(node, now)?;
        Some((*at, find(&report.cpu, task, |sample| sample.task)?))
    }

    /// The request load that each gateway reports for an autoscaled service.
    pub fn requests(
        &self,
        state: &State,
        service: ServiceId,
        now: Timestamp,
    ) -> GatewayReports<'_, RequestLoad> {
        self.gather(state, now, |report| find(&report.requests, service, |load| load.service))
    }

    /// The traffic of the canary with this spec version.
    pub fn canary(
        &self,
        state: &State,
        service: ServiceId,
        spec_version: u64,
        now: Timestamp,
    ) -> GatewayReports<'_, CanaryTraffic> {
        self.gather(state, now, |report| {
            find(&report.canaries, service, |traffic| traffic.service)
                .filter(|traffic| traffic.spec_version == spec_version)
        })
    }

    fn current(&self, node: NodeId, now: Timestamp) -> Option<&(Timestamp, LoadReport)> {
        self.latest.get(&node).filter(|(at, _)| is_current(*at, now))
    }

    fn gather<'a, T>(
        &'a self,
        state: &State,
        now: Timestamp,
        select: impl Fn(&'a LoadReport) -> Option<&'a T>,
    ) -> GatewayReports<'a, T> {
        let mut reports = GatewayReports { current: Vec::new(), missing: Vec::new() };
        for node in state.nodes() {
            let report = self.current(node.id, now);
            match report.and_then(|(at, report)| Some((*at, select(report)?))) {
                Some(entry) => reports.current.push(entry),
                None if report.is_some_and(|(_, report)| report.has_no_gateway) => {}
                None if node.status == NodeStatus::Ready => reports.missing.push(node.id),
                None => {}
            }
        }
        reports
    }
}

fn is_current(arrival: Timestamp, now: Timestamp) -> bool {
    now < arrival.after(REPORT_LIFETIME) && arrival < now.after(REPORT_LIFETIME)
}

fn find<T, K: Ord>(sorted: &[T], target: K, key: impl Fn(&T) -> K) -> Option<&T> {
    sorted.get(sorted.binary_search_by_key(&target, key).ok()?)
}
