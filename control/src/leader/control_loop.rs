//! The leader's control loop.

use crate::model::{Role, Service};
use crate::reconcile::history::judge;
use crate::reconcile::liveness::{self, Heartbeats};
use crate::reconcile::orchestrator::{PassBudget, SLOTS_PER_PASS_MAX, SlotCache};
use crate::reconcile::plan::{Caches, Plan, PlanBuilder, RecordedWait};
use crate::reconcile::scheduler::CapacityCache;
use crate::reconcile::unchanged::UnchangedServices;
use crate::state::{Change, State};
use crate::time::Timestamp;
use crate::{
    admission, leader::cron, leader::rollout, level, reconcile::allocator, reconcile::backups,
    reconcile::gateways, reconcile::orchestrator, reconcile::payloads, reconcile::reaper,
    reconcile::rebalance, reconcile::root_ca, reconcile::scheduler, reconcile::volumes,
};
use std::sync::Arc;
use std::time::Duration;

/// Examines the whole cluster and proposes the next changes.
///
/// The same state always yields the same plan. Unless that plan is large, or has not settled in the permitted number of
/// rounds, the state after applying it yields an empty plan. Call this when the state changes, when the plan's
/// `wake_at` time is reached, and when a node that is not [`Ready`](crate::model::NodeStatus::Ready) sends a heartbeat.
/// It is stateless, so a new leader can continue where the previous leader stopped.
pub fn tick(state: &State, heartbeats: &Heartbeats, now: Timestamp) -> Plan {
    ControlLoop::default().reconcile(state, heartbeats, now)
}

/// The compute time budget of a reconcile pass. If a pass exceeds it, the next pass does less work.
const COMPUTE_TIME_BUDGET: Duration = Duration::from_millis(75);

/// The maximum number of rounds in a pass. Most plans need two, the second of which finds no work.
const ROUNDS_MAX: usize = 32;
/// A plan with this many changes gets no further round.
const LARGE_PLAN_CHANGES: usize = 500;

/// Consecutive reconcile passes of one leader. Unchanged parts of the state are not examined again.
///
/// **Invariant:** each pass returns the same plan as [`tick`], unless its size is limited. Replacing the
/// `ControlLoop` by a new one at any moment only costs time.
#[derive(Debug)]
pub struct ControlLoop {
    /// Maximum number of slots that a pass adds or removes, not counting services that only need a few.
    slots_per_pass: usize,
    unchanged_services: UnchangedServices,
    caches: Caches,
}

impl Default for ControlLoop {
    fn default() -> Self {
        Self {
            slots_per_pass: SLOTS_PER_PASS_MAX,
            unchanged_services: UnchangedServices::default(),
            caches: Caches::default(),
        }
    }
}

impl ControlLoop {
    /// A control loop whose slot cache never skips work, as a reference for tests.
    #[cfg(test)]
    pub(crate) fn without_skipping() -> Self {
        let mut this = Self::default();
        *this.caches.get_or_default() = SlotCache::without_skipping();
        this
    }

    /// Adjusts the size of the next pass based on how long the last pass took. Passes must stay short, because a client
    /// request waits for both the current pass and the next.
    pub fn record_compute_time(&mut self, compute_time: Duration) {
        let slots = match compute_time {
            long if long > COMPUTE_TIME_BUDGET => self.slots_per_pass / 2,
            // Doubling is safe here, because most of a pass's time does not depend on the number of changes.
            short if short < COMPUTE_TIME_BUDGET * 2 / 3 => self.slots_per_pass * 2,
            _ => self.slots_per_pass,
        };
        self.slots_per_pass = slots.clamp(SLOTS_PER_PASS_MAX / 4, SLOTS_PER_PASS_MAX);
    }

    /// Runs one reconcile pass, like [`tick`], but reuses the caches of earlier passes.
    pub fn reconcile(&mut self, state: &State, heartbeats: &Heartbeats, now: Timestamp) -> Plan {
        let mut builder = PlanBuilder::new(state, now);
        builder.caches = std::mem::take(&mut self.caches);
        self.build_plan(&mut builder, heartbeats);
        self.caches = std::mem::take(&mut builder.caches);
        for service in self.unchanged_services.take_visited() {
            self.caches.get_or_default::<SlotCache>().forget_if_empty(builder.state(), service);
        }
        self.caches.get_or_default::<CapacityCache>().release_removed_tasks(state);
        builder.finish()
    }

    /// Repeats the steps until they change nothing, because a later step can give an earlier one work. A large plan
    /// ends early, and the next pass continues it.
    fn build_plan(&mut self, builder: &mut PlanBuilder, heartbeats: &Heartbeats) {
        if builder.state().cluster().is_none() {
            return;
        }
        let mut cron_starts = cron::STARTS_PER_PASS_MAX;
        for _ in 0..ROUNDS_MAX {
            let changes_before = builder.len();
            self.run_round(builder, heartbeats, &mut cron_starts);
            let is_stable = builder.len() == changes_before;
            let is_out_of_slots = builder.caches.get_or_default::<PassBudget>().is_exhausted();
            if is_stable || is_out_of_slots || builder.len() >= LARGE_PLAN_CHANGES {
                return;
            }
        }
    }

    /// Runs each step once, on the state that the earlier steps and rounds have left.
    fn run_round(&mut self, builder: &mut PlanBuilder, heartbeats: &Heartbeats, cron_starts: &mut usize) {
        correct_clock(builder);
        raise_feature_level(builder);
        liveness::update_node_statuses(builder, heartbeats);
        builder.reachable_nodes = heartbeats.reachable_nodes(builder.state(), builder.now);
        root_ca::advance_rotation(builder, heartbeats);
        reaper::stop_tasks_of_left_nodes(builder);
        reaper::finalize_abandoned_tasks(builder);
        rebalance::advance_rebalance(builder);
        builder.wall_now = heartbeats.wall_time(builder.state(), builder.now);
        backups::reconcile(builder);
        volumes::reconcile_volumes(builder);
        cron::reconcile(builder, cron_starts);
        reaper::remove_abandoned_services(builder);
        orchestrator::start(builder);
        rollout::activate_pending_specs(builder);
        self.unchanged_services.invalidate(builder.state(), builder.now);
        *builder.caches.get_or_default() = self.distribute_budget(builder);
        let mut reconciled = Vec::new();
        let mut previous = None;
        while let Some(service) = self.unchanged_services.next_due(builder.state(), previous) {
            previous = Some(service);
            let before = builder.state().clone();
            let wake_at = builder.capture_wakeup(|builder| {
                reconcile_service(builder, service);
                judge::record_revision_outcome(builder, service);
            });
            reconciled.push((service, before, wake_at));
        }
        if let Some(wake_at) = self.unchanged_services.next_wakeup() {
            builder.wake_at(wake_at);
        }
        schedule_pending_tasks(builder);
        rebalance::abort_stuck_rebalances(builder, admission::roll_back_failed_update);
        for service in self.unchanged_services.due(builder.state()) {
            reaper::prune_task_history(builder, service);
        }
        rollout::judge::record_release_outcomes(builder);
        reaper::remove_abandoned_file_objects(builder);
        reaper::remove_abandoned_networks(builder);
        gateways::reconcile_addresses(builder);
        payloads::collect_unused(builder);
        for (service, before, wake_at) in reconciled {
            let existing = builder.state().service(service).cloned();
            // Do not cache a service that is still waiting for its share of the slot budget: it has work left.
            if existing.is_none_or(|service| orchestrator::replica_gap(builder, &service) == 0) {
                self.unchanged_services.skip_if_unchanged(&before, builder.state(), service, wake_at);
            }
        }
    }

    /// Distributes the slot budget of one pass among the services. Skipped services need none.
    fn distribute_budget(&mut self, builder: &mut PlanBuilder) -> PassBudget {
        let state = builder.state();
        let due = self.unchanged_services.due(state);
        let changed: Vec<Arc<Service>> =
            due.into_iter().filter_map(|id| state.service(id)).cloned().collect();
        PassBudget::distribute(builder, &changed, self.slots_per_pass)
    }
}

pub(crate) fn reconcile_service(builder: &mut PlanBuilder, service: crate::ids::ServiceId) {
    orchestrator::reconcile(builder, service, admission::roll_back_failed_update);
}

/// Moves cluster time back if it was set by a clock that ran ahead. `now` is earlier than cluster time only if the
/// leader's clock is known to be correct.
fn correct_clock(builder: &mut PlanBuilder) {
    let state = builder.state();
    if state.cluster_time().is_ahead_of(builder.now) && state.feature_level() >= level::CLOCK_CORRECTION {
        builder.propose(Change::SetClockBack);
    }
}

/// Raises the cluster's feature level to the highest that all managers support.
fn raise_feature_level(builder: &mut PlanBuilder) {
    let state = builder.state();
    let Some(cluster) = state.cluster() else { return };
    let managers = state.nodes().filter(|node| node.role == Role::Manager);
    let common = managers
        .map(|node| level::reported_by_node(&node.description))
        .min()
        .unwrap_or(level::OLDEST)
        .min(level::LATEST);
    if common > cluster.level {
        let version = cluster.meta.version;
        builder.propose(Change::SetLevel { version, level: common });
    }
}

/// Allocates addresses to pending tasks and schedules them, where possible.
pub(crate) fn schedule_pending_tasks(builder: &mut PlanBuilder) {
    loop {
        allocator::allocate(builder, orchestrator::awaits_restart);
        // A pending task may require releasing a volume from its home node, or moving the volume.
        while builder.state().unscheduled_task_count() > 0 && reconcile_volumes(builder) {
            allocator::allocate(builder, orchestrator::awaits_restart);
        }
        if let Some(step) = scheduler::schedule(builder) {
            preempt(builder, step);
            continue;
        }
        let before = builder.len();
        reconcile_volumes(builder);
        orchestrator::resolve_deadlocks(builder);
        if builder.len() == before {
            break;
        }
    }
}

/// Proposes a step of a preemption, and gives the victims' slots new tasks.
fn preempt(builder: &mut PlanBuilder, step: Change) {
    let Change::Preempt { victims, .. } = &step else { return };
    let services: Vec<_> =
        victims.iter().filter_map(|task| Some(builder.state().task(*task)?.service)).collect();
    builder.propose(step);
    services.into_iter().for_each(|service| reconcile_service(builder, service));
}

/// Updates the volumes, and the services that this affects. Returns whether anything has changed.
fn reconcile_volumes(builder: &mut PlanBuilder) -> bool {
    let before = builder.len();
    volumes::reconcile_volumes(builder).into_iter().for_each(|service| reconcile_service(builder, service));
    backups::reconcile(builder);
    builder.len() != before
}

/// Simulates the next reconcile pass, and returns what it would be waiting for.
pub(crate) fn pending_waits(state: &State, heartbeats: &Heartbeats, now: Timestamp) -> Vec<RecordedWait> {
    let mut builder = PlanBuilder::new(state, now);
    ControlLoop::default().build_plan(&mut builder, heartbeats);
    let mut waits = builder.recorded_waits().to_vec();
    // Callers find the waits of a subject by binary search.
    waits.sort_by_key(|wait| wait.subject);
    waits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Testbed, spec};

    #[test]
    fn slow_reconcile_passes_reduce_the_pass_budget() {
        let mut testbed = Testbed::new();
        testbed.node("w1", 64 << 10);
        testbed.service(spec("web", 2_000));
        let mut control_loop = ControlLoop::default();
        let mut opens = |took| {
            control_loop.record_compute_time(Duration::from_millis(took));
            let plan = control_loop.reconcile(&testbed.state, &testbed.heartbeats, testbed.now);
            let opened = plan.changes.iter().filter(|change| matches!(change, Change::CreateTask(_)));
            opened.count()
        };
        assert_eq!(
            [0, 50, 100, 100, 100, 50, 10, 10, 10].map(&mut opens),
            [500, 500, 250, 125, 125, 125, 250, 500, 500]
        );
    }

    #[test]
    fn a_new_leader_completes_a_large_plan_after_any_of_its_entries() {
        for committed in [1, 2] {
            let mut testbed = Testbed::new();
            let lost = testbed.node("w1", 64 << 10);
            let web = testbed.service(spec("web", 3_000));
            while testbed.tasks(web).len() < 3_000 {
                testbed.tick();
            }
            let other = testbed.node("w2", 64 << 10);
            let since = testbed.now;
            testbed.alter(lost, |node| {
                (node.status, node.status_since) = (crate::model::NodeStatus::Down, since)
            });
            testbed.heartbeats.remove_node(lost);
            let entries = tick(&testbed.state, &testbed.heartbeats, testbed.now).into_entries();
            assert!(entries.len() > 2 && entries.iter().all(|it| it.len() <= 4_000));
            entries.into_iter().take(committed).for_each(|it| drop(testbed.commit(it).expect("it applies")));
            while !testbed.tick().changes.is_empty() {}
            assert_eq!(testbed.tasks(web).iter().filter(|it| it.node == Some(other)).count(), 3_000);
        }
    }

    #[test]
    fn the_pass_budget_does_not_change_placements() {
        let placed = |compute_time: Duration| {
            let mut testbed = Testbed::new();
            for (at, memory) in [4_000, 1_000, 8_000, 2_000, 3_000].into_iter().enumerate() {
                testbed.node(&format!("w{at}"), memory);
            }
            let mut web = spec("web", 900);
            Arc::make_mut(&mut web.task).resources.reservations.memory_bytes = 10 << 20;
            let web = testbed.service(web);
            let other = testbed.service(spec("other", 700));
            let mut control_loop = ControlLoop::default();
            let mut turns = 0;
            loop {
                control_loop.record_compute_time(compute_time);
                let plan = control_loop.reconcile(&testbed.state, &testbed.heartbeats, testbed.now);
                if plan.changes.is_empty() {
                    let placements =
                        |service| testbed.tasks(service).iter().map(|t| (t.slot, t.node)).collect();
                    let placements: Vec<Vec<_>> = vec![placements(web), placements(other)];
                    return (turns, placements);
                }
                testbed.commit(plan.changes).expect("nobody else writes");
                turns += 1;
            }
        };
        let quick = placed(Duration::ZERO);
        let slow = placed(COMPUTE_TIME_BUDGET * 2);
        assert!(quick.0 < slow.0, "{} and {} turns", quick.0, slow.0);
        assert_eq!(quick.1, slow.1);
    }
}
