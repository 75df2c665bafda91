//! The leader's work outside its control loop: syncs, deferred Kubernetes writes, canaries and autoscaling.

use super::Simulated;
use crate::image::Behavior;
use rswarm_control::admission::Request;
use rswarm_control::dispatch::endpoints::pooled_version;
use rswarm_control::model::Service;
use rswarm_control::reconcile::autoscale::Autoscaler;
use rswarm_control::rules::access::Caller;
use rswarm_control::rules::load::{
    CanaryTraffic, Comparison, LoadReport, LoadReports, REPORT_INTERVAL, RequestLoad,
};
use rswarm_control::{Timestamp, reconcile::canary};
use rswarm_kubernetes::write::{FollowUp, due_follow_ups, has_follow_ups};
use std::time::Duration;

/// The time between evaluations of syncs and deferred writes.
const INTERVAL: Duration = Duration::from_secs(2);
/// The requests that each task has answered in a report on a canary, which are enough for a verdict.
const REQUESTS: u64 = 200;

/// What a leader keeps in memory.
#[derive(Clone, Default)]
pub(super) struct Leader {
    pub(super) next_poll: Timestamp,
    next_report: Timestamp,
    next_follow_up: Timestamp,
    autoscaler: Autoscaler,
}

impl Simulated {
    /// Moves to the next time at which anything happens, but no further than `limit`.
    pub(super) fn advance(&mut self, limit: Timestamp) {
        let state = &self.world.state;
        let sync = state.syncs().next();
        let is_active = has_follow_ups(state) || sync.is_some_and(|sync| sync.is_active(state));
        let needs_load =
            state.services().any(|service| service.autoscale.is_some() || service.active_canary().is_some());
        let due = [
            is_active.then(|| self.world.now.after(INTERVAL)),
            sync.map(|_| self.leader.next_poll),
            needs_load.then_some(self.leader.next_report),
        ];
        self.world.jump(due.into_iter().flatten().fold(limit, Timestamp::min));
        self.observe();

        let mut index = self.world.state.applied_index();
        self.run_follow_ups();
        if needs_load && self.leader.next_report <= self.world.now {
            self.evaluate_load();
            self.observe();
            // A real leader reacts to its own decisions at once.
            self.run_follow_ups();
        }
        self.check_backup_directories();
        self.run_backups();
        self.observe();
        self.run_sync();
        while self.world.state.applied_index() != index {
            self.world.settle();
            self.observe();
            index = self.world.state.applied_index();
            self.run_follow_ups();
        }
    }

    fn run_follow_ups(&mut self) {
        if self.leader.next_follow_up > self.world.now {
            return;
        }
        for work in due_follow_ups(&self.world.state, self.world.now).into_values() {
            let request = match work {
                FollowUp::Write(write) => {
                    self.world.plan_write(&Caller::root(), *write).map(|plan| Request::Batch(plan.steps))
                }
                FollowUp::Request(request) => Ok(*request),
            };
            if request.and_then(|request| self.world.submit_as(&Caller::root(), &request)).is_err() {
                self.leader.next_follow_up = self.world.now.after(INTERVAL * 10);
            }
        }
    }

    fn evaluate_load(&mut self) {
        let state = self.world.state.clone();
        let now = self.world.now;
        self.leader.next_report = now.after(REPORT_INTERVAL);

        let routed = || state.services().filter(|service| !service.spec.endpoint.http.is_empty());
        let mut canaries: Vec<_> = routed().map(|service| self.canary_traffic(service)).collect();
        for backend in state.services().filter(|service| service.active_canary().is_some()) {
            for frontend in routed().filter(|frontend| canary::is_backend_of(backend, frontend)) {
                let spec_version = pooled_version(backend.id, backend.spec_version);
                canaries.push(CanaryTraffic {
                    service: frontend.id,
                    spec_version,
                    ..self.canary_traffic(backend)
                });
            }
        }
        let report = LoadReport {
            requests: routed().map(|service| self.request_load(service)).collect(),
            canaries,
            ..LoadReport::default()
        };
        let mut reports = LoadReports::default();
        for (id, _) in self.world.machines.iter().filter(|(_, machine)| machine.heartbeats) {
            reports.record(*id, report.clone(), now);
        }

        let mut changes = canary::evaluate(&state, &reports, now);
        changes.extend(self.leader.autoscaler.evaluate(&state, &reports, now, self.world.wall_time()));
        for change in changes {
            // The next evaluation repeats a decision that has become stale.
            self.world.commit(vec![change]).ok();
        }
    }

    fn request_load(&self, service: &Service) -> RequestLoad {
        RequestLoad {
            service: service.id,
            window: REPORT_INTERVAL,
            started: self.load * REPORT_INTERVAL.as_secs(),
            errors: 0,
            open: 0,
            idle_for: if self.load == 0 { self.world.now.since(super::START) } else { Duration::ZERO },
            last_client: String::new(),
        }
    }

    fn canary_traffic(&self, service: &Service) -> CanaryTraffic {
        let mut total = Comparison::default();
        for (spec_version, image) in self.answering(service) {
            let side =
                if spec_version == service.spec_version { &mut total.canary } else { &mut total.stable };
            side.responses[0] += REQUESTS;
            if image.version.behavior == Behavior::Errors {
                side.server_errors += REQUESTS;
            }
        }
        CanaryTraffic { service: service.id, spec_version: service.spec_version, total, recent: total }
    }
}
