//! Reports this node's load to the leader, but only while a service is autoscaled or has a canary.

#[cfg(test)]
mod tests;
mod traffic;

use super::session::Outbox;
use super::task_runner::parse_task_id;
use rswarm_base::gateway::{self, PortStatus, Routes};
use rswarm_containers::executor::Executor;
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::ids::TaskId;
use rswarm_control::rules::load::{CpuSample, LoadReport, REPORT_INTERVAL};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;
use traffic::TrafficHistory;

/// Samples CPU usage and gateway traffic, and sends load reports to the leader.
pub(super) struct LoadReporter {
    pub(super) executor: Arc<Executor>,
    pub(super) assignment: watch::Receiver<Arc<Assignment>>,
    pub(super) routes: watch::Receiver<Arc<Routes>>,
    pub(super) gateway_ports: watch::Receiver<PortStatus>,
    pub(super) run_dir: PathBuf,
    pub(super) outbox: Outbox,
}

/// The total CPU time of each task in nanoseconds, and when it was read.
type CpuTimes = BTreeMap<TaskId, (u64, Instant)>;

impl LoadReporter {
    /// Sends periodic load reports until the agent stops.
    pub(super) async fn run(mut self) {
        let mut traffic = TrafficHistory::default();
        let mut cpu_times = CpuTimes::new();
        loop {
            let assignment = self.assignment.borrow_and_update().clone();
            let routes = self.routes.borrow_and_update().clone();
            let has_traffic = routes.services.iter().any(|it| it.split.is_some() || it.autoscale.is_some());
            if !has_traffic && assignment.autoscaled.is_empty() {
                (traffic, cpu_times) = Default::default();
                tokio::select! {
                    Ok(()) = self.assignment.changed() => continue,
                    Ok(()) = self.routes.changed() => continue,
                    else => return,
                }
            }
            let cpu = self.sample_cpu(&assignment, &mut cpu_times).await;
            let mut report = LoadReport { cpu, ..LoadReport::default() };
            if has_traffic {
                match gateway::read_load_counts(&self.run_dir).await {
                    Some(counts) => traffic.add_to_report(counts, Instant::now(), &mut report),
                    None => report.has_no_gateway = self.all_gateway_ports_unavailable(&routes),
                }
            }
            self.outbox.queue_load_report((&report).into());
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// Whether all gateway ports are unavailable, so that no gateway can run on this node. Otherwise, an unresponsive
    /// gateway may still be serving requests.
    fn all_gateway_ports_unavailable(&self, routes: &Routes) -> bool {
        let status = self.gateway_ports.borrow();
        routes.ports.iter().all(|port| status.unavailable.keys().any(|at| at.is_ipv4() && at.port() == *port))
    }

    /// Measures the CPU usage of autoscaled tasks since the readings in `times`, and stores the new readings there.
    async fn sample_cpu(&self, assignment: &Assignment, times: &mut CpuTimes) -> Vec<CpuSample> {
        let before = std::mem::take(times);
        if assignment.autoscaled.is_empty() {
            return Vec::new();
        }
        let usage = self.executor.sample_usage().await;
        let now = Instant::now();
        times.extend(usage.by_container.iter().filter_map(|(id, usage)| {
            let task = assignment.tasks.get(&parse_task_id(id)?)?;
            assignment.autoscaled.contains(&task.service).then_some((task.id, (usage.cpu_ns, now)))
        }));
        let samples = before.into_iter().filter_map(|(task, (before_ns, since))| {
            let used_ns = times.get(&task)?.0.checked_sub(before_ns)?;
            let window = now - since;
            let millicores = used_ns.checked_div(window.as_micros() as u64)?;
            let memory_bytes = usage.by_container.get(&task.to_string()).map(|usage| usage.memory_bytes);
            Some(CpuSample { task, millicores, memory_bytes, window })
        });
        samples.collect()
    }
}
