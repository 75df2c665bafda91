//! Holds task status reports whose newer fields the Raft log cannot store during an upgrade. Nodes do not resend
//! reports, so the leader keeps each one until the cluster's feature level is raised. A new leader receives all reports
//! again.

use rswarm_control::ids::TaskId;
use rswarm_control::state::Report;
use std::collections::BTreeMap;

/// The latest report of each task whose report was only partially recorded.
#[derive(Default)]
pub(super) struct DeferredReports(BTreeMap<TaskId, Report>);

impl DeferredReports {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the part of a report that can be recorded at this feature level. If anything was left out, keeps the
    /// full report for later.
    pub(super) fn reduce_to_level(&mut self, report: Report, level: u32) -> Report {
        let reduced = report.clone().downgrade_to_level(level);
        if reduced == report {
            self.0.remove(&report.task)
        } else {
            self.0.insert(report.task, report)
        };
        reduced
    }

    /// Takes the reports that can now be recorded in full, and drops the reports of deleted tasks.
    pub(super) fn release(&mut self, level: u32, exists: impl Fn(TaskId) -> bool) -> Vec<Report> {
        self.0.retain(|task, _| exists(*task));
        let supported =
            self.0.extract_if(.., |_, report| report.clone().downgrade_to_level(level) == *report);
        supported.map(|(_, report)| report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::ids::NodeId;
    use rswarm_control::model::{Health, Observed};

    #[test]
    fn the_exposed_port_is_recorded_once_the_level_allows_it() {
        let report = Report {
            task: TaskId(1),
            node: NodeId(1),
            observed: Observed::Running,
            message: String::new(),
            error: String::new(),
            exit_code: None,
            pid: None,
            health: Health::Healthy,
            ready: None,
            closed_ports: Vec::new(),
            image_digests: Default::default(),
            containers: Vec::new(),
            exposed_port: 80,
            reason: None,
        };
        let mut deferred = DeferredReports::default();
        assert_eq!(deferred.reduce_to_level(report.clone(), 6).exposed_port, 0);
        assert_eq!(deferred.release(6, |_| true), []);
        assert_eq!(deferred.release(7, |_| true), [report]);
        assert!(deferred.is_empty());
    }
}
