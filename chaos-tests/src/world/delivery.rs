//! A synced stack with a canary, autoscaling and an ordered service. The user pushes good and bad commits and changes
//! the load; the gateways' reports are derived from the committed state.

use super::leader::Ticket;
use super::rng::Rng;
use super::{Event, MachineIndex, World};
use crate::invariants;
use rswarm_control::admission::{DeclaredService, DeclaredSet, Request, SyncAction, field_names};
use rswarm_control::leader::sync::{self, Commit, StackSource};
use rswarm_control::model::{
    AutoscalePolicy, CanaryConfig, ContainerSpec, RolloutStrategy, Service, ServiceSpec, SlotOrdering,
    SyncSpec, SyncState, TaskSpec,
};
use rswarm_control::reconcile::autoscale::Autoscaler;
use rswarm_control::rules::load::{CanaryTraffic, Comparison, LoadReport, LoadReports, RequestLoad};
use rswarm_control::{Proposal, ServiceId, level, reconcile::canary};
use std::collections::BTreeMap;
use std::time::Duration;

/// The name of the sync and of its stack, and the prefix of its services.
pub(super) const STACK: &str = "app";
const WEB: &str = "app_web";
/// An image that is healthy, but fails every request.
const BAD_IMAGE: &str = "steady:bad";
const TICK: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Delivery {
    rng: Rng,
    head: Commit,
    /// Requests per second.
    rate: u64,
    /// The current canary's spec version, and its traffic so far.
    traffic: (u64, Comparison),
    /// The image with which each incarnation of the web service was created.
    first_images: BTreeMap<ServiceId, String>,
}

/// What a leader loses with its term.
#[derive(Default)]
pub(super) struct LoadMemory {
    reports: LoadReports,
    autoscaler: Autoscaler,
}

impl World {
    /// Adds the stack to one run in eight.
    pub(super) fn start_delivery(&mut self) {
        if self.seed % 8 == 6 && self.options.operations && self.options.injected_bug.is_none() {
            self.delivery.rng = Rng::new(self.seed ^ 0x00ca_9a41);
            self.delivery.rate = 100;
            self.push_commit("steady:good");
            self.schedule(40, Event::Delivery);
        }
    }

    pub(super) fn tick_delivery(&mut self) {
        self.schedule(TICK.as_millis() as u64, Event::Delivery);
        if !self.faults_stopped {
            self.record_action(Self::change_delivery);
        }
        let service = self.log.committed_state.service_by_name(WEB).cloned();
        if let Some(service) = &service {
            self.serve_requests(service);
        }
        for m in 0..self.machines.len() {
            self.decide_delivery(m, service.as_deref());
        }
    }

    /// Why the sync has not finished, if it has not.
    pub(super) fn pending_delivery(&self) -> Option<String> {
        let state = &self.log.committed_state;
        let sync = state.sync(STACK)?;
        let stack = sync.stacks.get(STACK)?;
        // The sync waits for its canary, which gets no evidence while no node can run it.
        if stack.state == SyncState::Deploying
            && state.service_by_name(WEB).is_some_and(|web| self.is_update_stuck(web))
        {
            return None;
        }
        let is_busy =
            sync.paused || stack.state == SyncState::Deploying || stack.commit != self.delivery.head.id;
        (is_busy || !stack.drift.is_empty()).then(|| format!("the sync has not finished: {stack:?}"))
    }

    fn change_delivery(&mut self) {
        let state = self.log.committed_state.clone();
        let change = |action| Request::ChangeSync { name: STACK.into(), action };
        let Some(sync) = state.sync(STACK) else {
            if state.feature_level() == level::LATEST {
                let deadline = TICK * 60;
                let drift_grace = TICK * 10;
                let spec =
                    Box::new(SyncSpec { deadline, drift_grace, ..SyncSpec::new("https://git.test/app.git") });
                let add =
                    SyncAction::Add { spec, secrets: Default::default(), confirmed_commit: String::new() };
                self.request(change(add), None);
            }
            return;
        };
        let has_release = sync.stacks.get(STACK).is_some_and(|stack| stack.good_release > 0);
        match self.delivery.rng.below(100) {
            0..=2 => self.push_commit("steady:good"),
            3..=5 if has_release => self.push_commit(BAD_IMAGE),
            6 if has_release => self.push_commit("crash:bad"),
            7 => self.request(change(SyncAction::Pause(Some(TICK * 8))), None),
            8 => self.request(change(SyncAction::Retry), None),
            9..=10 => {
                let Some(mut spec) = state.service_by_name("app_db").map(|it| it.spec.clone()) else {
                    return;
                };
                spec.mode.resize(self.delivery.rng.below(4) as u32);
                let service = spec.name.clone();
                self.request(
                    Request::UpdateService { service, version: None, spec, networks: Vec::new() },
                    None,
                );
            }
            11..=16 => self.delivery.rate = self.delivery.rng.between(1, 6) * 100,
            _ => {}
        }
    }

    fn push_commit(&mut self, image: &str) {
        let number = self.next_id();
        let rng = &mut self.delivery.rng;
        let mut web = ServiceSpec::new(WEB, 2, ContainerSpec::new(format!("{image}{number}")));
        web.endpoint.http.extend("app.test".parse());
        let canary = CanaryConfig { weight: 20, duration: TICK * 8, ..CanaryConfig::default() };
        web.strategy = Some(RolloutStrategy { canary: Some(canary), ..Default::default() });
        let mut db = ServiceSpec::new("app_db", 2, ContainerSpec::new(format!("steady:{}", rng.below(2))));
        db.strategy = Some(RolloutStrategy { ordering: Some(SlotOrdering::default()), ..Default::default() });
        let declare = |mut spec: ServiceSpec| {
            spec.update.progress_deadline = TICK * 30;
            spec.rollback.progress_deadline = TICK * 30;
            DeclaredService { spec, fields: field_names().map(Into::into).collect(), networks: Vec::new() }
        };
        let policy =
            AutoscalePolicy { min: 1, max: 5, rps: 100, scale_down_delay: TICK * 10, ..Default::default() };
        let set = DeclaredSet {
            owner: STACK.into(),
            services: vec![declare(web), declare(db)],
            autoscale: [(WEB.to_owned(), policy)].into(),
            ..DeclaredSet::default()
        };
        self.note(|| format!("the user pushes {image}{number}"));
        self.delivery.head = Commit {
            id: format!("{number:040}"),
            stacks: vec![StackSource::new(STACK, set)],
            ..Commit::default()
        };
    }

    fn serve_requests(&mut self, service: &Service) {
        let is_bad = |spec: &TaskSpec| spec.containers[0].image.starts_with(BAD_IMAGE);
        let image = &service.spec.task.containers[0].image;
        let first_image = self.delivery.first_images.entry(service.id).or_insert_with(|| image.clone());
        let Some(canary) = service.active_canary() else {
            // A new service has no stable tasks to compare a canary with, so it starts with whatever is pushed.
            if is_bad(&service.spec.task) && image != first_image {
                self.fail(invariants::BAD_CANARY_IS_REJECTED, format!("{WEB}: {:?}", service.update_status));
            }
            return;
        };
        let Delivery { rate, traffic, .. } = &mut self.delivery;
        if traffic.0 != service.spec_version {
            *traffic = (service.spec_version, Comparison::default());
        }
        let mut tasks = self.log.committed_state.tasks_of(service.id);
        let is_ready = tasks.any(|task| task.spec_version == service.spec_version && task.is_serving());
        let share = if is_ready { *rate * u64::from(canary.config.weight) / 100 } else { 0 };
        traffic.1.stable.responses[0] += *rate - share;
        traffic.1.canary.responses[0] += share;
        traffic.1.canary.server_errors += if is_bad(&service.spec.task) { share } else { 0 };
    }

    /// Proposes the decisions of a manager that believes it leads.
    fn decide_delivery(&mut self, m: MachineIndex, service: Option<&Service>) -> Option<()> {
        self.machines[m].leadership.as_ref().filter(|it| it.is_ready && self.is_running(m))?;
        let state = self.machines[m].replica.as_ref()?.state.clone();
        let wall = self.wall_time(m);
        let now = self.read_clock(m).proposal_time(&state);
        let leadership = self.machines[m].leadership.as_mut()?;
        let LoadMemory { reports, autoscaler } = &mut leadership.load;
        for (index, node) in leadership.sessions.keys().enumerate() {
            let report = service.map(|service| self.delivery.report(service, index == 0));
            reports.record(*node, report.unwrap_or_default(), now);
        }
        let mut decisions = canary::evaluate(&state, reports, now);
        decisions
            .extend(wall.map(|wall| autoscaler.evaluate(&state, reports, now, wall)).unwrap_or_default());
        let mut proposals: Vec<_> = decisions.into_iter().map(|change| vec![change]).collect();
        let cx = sync::Context { planner: &sync::ComposeOnly, now };
        proposals.push(sync::evaluate(&state, STACK, cx));
        if state.sync(STACK).is_some_and(|sync| sync::needs_commit(sync, &self.delivery.head.id)) {
            proposals.push(sync::deploy(&state, STACK, &self.delivery.head, cx));
        }
        for changes in proposals.into_iter().filter(|changes| !changes.is_empty()) {
            self.propose(m, Proposal { changes, proposed_at: now }, Ticket::Delivery);
        }
        Some(())
    }
}

impl Delivery {
    /// The report of a gateway that gets all requests, or none.
    fn report(&self, service: &Service, has_clients: bool) -> LoadReport {
        let (started, total) = if has_clients { (self.rate, self.traffic.1) } else { Default::default() };
        let service = service.id;
        let idle_for = Duration::ZERO;
        let last_client = String::new();
        LoadReport {
            requests: vec![RequestLoad {
                service,
                window: TICK,
                started,
                errors: 0,
                open: 0,
                idle_for,
                last_client,
            }],
            canaries: vec![CanaryTraffic { service, spec_version: self.traffic.0, total, recent: total }],
            ..LoadReport::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Options;
    use super::*;

    #[test]
    fn a_bad_commit_is_rejected_and_the_service_grows_whenever_the_leader_dies() {
        for delay in [0, 700, 1_400, 2_100, 2_800] {
            let mut world = World::new(6, Options { faults: false, ..Options::default() });
            world.faults_stopped = true;
            world.operator.level = level::LATEST;
            world.bootstrap_with(3, 0);
            world.run_for(5_000);
            world.start_delivery();
            world.change_delivery();
            world.run_for(20_000);
            let good = world.delivery.head.id.clone();
            world.push_commit(BAD_IMAGE);
            world.delivery.rate = 400;
            world.run_for(delay);
            let leader = world.log.leader.unwrap();
            world.stop_daemon(leader, false);
            world.run_for(1_000);
            world.boot(leader, false);
            world.run_for(60_000);
            let state = world.log.committed_state.clone();
            assert!(world.violation.is_none(), "{}", world.outcome());
            let stack = &state.sync(STACK).unwrap().stacks[STACK];
            assert_eq!((stack.state, &stack.applied_commit), (SyncState::Failed, &good), "{stack:?}");
            assert_eq!(state.service_by_name(WEB).unwrap().effective_mode().replicas(), Some(4));
        }
    }
}
