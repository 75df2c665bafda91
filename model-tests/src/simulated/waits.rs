//! What commands wait for before they exit.

use super::Simulated;
use super::kubectl::{get_workload, rollout_status};
use crate::history::TIMEOUT;
use crate::observation::{Event, Exit, Reply};
use rswarm_control::leader::rollout::{self, AwaitedChange, Stage};
use rswarm_control::model::{ReleaseOutcome, Service, qualify};
use rswarm_control::{
    NodeId, ServiceId, State, Timestamp, leader::sync, reconcile::convergence, reconcile::volumes,
};
use rswarm_kubernetes::object::ObjectKey;

#[derive(Clone)]
pub(super) enum Wait {
    Time(Timestamp),
    Service(ServiceId, AwaitedChange),
    /// A wait that begins when a service's canary ends, until which Docker sees an update in progress.
    AfterCanary(ServiceId, Box<Wait>),
    Release(String, u64),
    Sync,
    /// The services of the synced stacks.
    Synced {
        reply: Reply,
        services: Vec<ServiceId>,
        started_at: Timestamp,
    },
    /// The deletion of a claim.
    Deletion(ObjectKey),
    NamespaceDeletion(String),
    Move {
        volume: String,
        to: NodeId,
        users: Vec<ServiceId>,
    },
    Rollout {
        workload: String,
        checked_index: u64,
    },
}

enum Progress {
    /// The wait continues, and may end at that time even if nothing else happens.
    Pending(Option<Timestamp>),
    Done(Reply),
}

impl Wait {
    pub(super) fn for_move(state: &State, volume: &str, to: NodeId) -> Self {
        let users = state.services().filter(|service| {
            let counts = convergence::task_counts(state, service);
            service.spec.task.volumes().any(|name| name == volume)
                && volumes::is_awaited_after_move(service, counts.running, counts.desired)
        });
        Self::Move { volume: volume.into(), to, users: users.map(|service| service.id).collect() }
    }

    pub(super) fn for_update(service: &Service, started_at: Timestamp) -> Self {
        let change = AwaitedChange {
            version: service.meta.version,
            revision: service.revision,
            started_at,
            ignores_pending: true,
        };
        Self::Service(service.id, change)
    }
}

impl Simulated {
    /// Lets time pass until all waits have ended, and returns the first failure.
    pub(super) fn wait(&mut self) -> Reply {
        let mut undecided = Vec::new();
        let result = self.wait_once(&mut undecided);
        if result.exit != Exit::Ok || undecided.is_empty() {
            return result;
        }
        // As the CLI does, look again at the canaries that were ready before the other services.
        self.waits = undecided;
        self.wait_once(&mut Vec::new())
    }

    /// Collects the waits that end with a canary that awaits promotion in `undecided`.
    fn wait_once(&mut self, undecided: &mut Vec<Wait>) -> Reply {
        let deadline = match self.waits[..] {
            [Wait::Time(until)] => until,
            _ => self.world.now.after(TIMEOUT),
        };
        let mut result = Reply::ok("");
        loop {
            let mut next = deadline;
            for mut wait in std::mem::take(&mut self.waits) {
                match self.progress(&mut wait) {
                    Progress::Pending(at) => {
                        next = next.min(at.unwrap_or(deadline));
                        self.waits.push(wait);
                    }
                    Progress::Done(reply) if result.exit == Exit::Ok => {
                        result = reply;
                        if let Wait::Service(id, _) = wait
                            && self
                                .world
                                .state
                                .service(id)
                                .is_some_and(|service| service.active_canary().is_some())
                        {
                            undecided.push(wait);
                        }
                    }
                    Progress::Done(_) => {}
                }
            }
            let is_past_services = matches!(self.waits[..], [Wait::Release(..)]);
            if self.waits.is_empty() || is_past_services && result.exit != Exit::Ok {
                return result;
            }
            if self.world.now >= deadline {
                return Reply::failed("timed out");
            }
            self.advance(next);
        }
    }

    fn progress(&mut self, wait: &mut Wait) -> Progress {
        let state = &self.world.state;
        let now = self.world.now;
        let reply = match wait {
            Wait::Time(until) => (now >= *until).then(|| Reply::ok("")),
            Wait::Service(id, change) => return self.service_progress(*id, *change),
            Wait::AfterCanary(id, _)
                if state.service(*id).is_some_and(|service| service.active_canary().is_some()) =>
            {
                None
            }
            Wait::AfterCanary(_, next) => return self.progress(next),
            Wait::Release(owner, number) => self.release_result(owner, *number),
            Wait::Deletion(claim) if state.manifest(&claim.namespace, &claim.kind, &claim.name).is_some() => {
                None
            }
            Wait::Deletion(claim) => {
                let volume = qualify(&claim.namespace, &claim.name);
                let rows = self.world.contents.acknowledged.remove(&volume);
                self.observer.events.push((now, Event::VolumeDeleted { volume }));
                self.world.contents.deleted.extend(rows.unwrap_or_default());
                Some(Reply::ok(""))
            }
            Wait::NamespaceDeletion(name) => (!state.has_namespace(name)).then(|| Reply::ok("")),
            Wait::Sync => match self.sync_result() {
                Some(reply) if reply.exit == Exit::Ok => {
                    let sync = state.syncs().next().expect("it has a result");
                    let synced =
                        state.services().filter(|service| sync::synced_stack_of(sync, service).is_some());
                    let services = synced.map(|service| service.id).collect();
                    *wait = Wait::Synced { reply, services, started_at: now };
                    return self.progress(wait);
                }
                other => other,
            },
            Wait::Synced { reply, services, started_at } => {
                let change = AwaitedChange { started_at: *started_at, ..AwaitedChange::default() };
                for id in services {
                    match self.service_progress(*id, change) {
                        Progress::Done(done) if done.exit == Exit::Ok => {}
                        other => return other,
                    }
                }
                Some(reply.clone())
            }
            Wait::Rollout { checked_index, .. } if *checked_index == state.applied_index() => None,
            Wait::Rollout { workload, checked_index } => {
                *checked_index = state.applied_index();
                get_workload(state, workload)
                    .as_ref()
                    .map_or(Some(Reply::failed("it was deleted")), rollout_status)
            }
            Wait::Move { volume, to, users } => match state.volume(volume) {
                Some(moving) if moving.transfer.is_some() => None,
                Some(moved) if moved.home == Some(*to) => {
                    let users = users.iter().filter_map(|id| state.service(*id));
                    self.waits.extend(users.map(|service| Wait::for_update(service, now)));
                    // The new waits are examined before any time passes.
                    *wait = Wait::Time(now);
                    return Progress::Pending(Some(now));
                }
                _ => Some(Reply::failed("the move has failed")),
            },
        };
        reply.map_or(Progress::Pending(None), Progress::Done)
    }

    fn service_progress(&self, id: ServiceId, change: AwaitedChange) -> Progress {
        let Some(status) = rollout::status(&self.world.state, id, change, self.world.now) else {
            return Progress::Done(Reply::failed("it was removed"));
        };
        match status.stage {
            Stage::Converging | Stage::Stabilizing | Stage::RollingBack => Progress::Pending(status.next),
            Stage::Succeeded | Stage::CanaryReady => Progress::Done(Reply::ok("")),
            stage => Progress::Done(Reply::failed(format!("{stage:?}: {}", status.reason))),
        }
    }

    fn release_result(&self, owner: &str, number: u64) -> Option<Reply> {
        let state = &self.world.state;
        let Some(release) = state.release(owner, number) else {
            return Some(Reply::failed("the release is gone"));
        };
        let mut services =
            release.set.services.iter().filter_map(|declared| state.service_by_name(&declared.spec.name));
        match release.outcome {
            _ if !self.waits.is_empty() => None,
            _ if services.any(|service| service.active_canary().is_some()) => Some(Reply::ok("")),
            Some(ReleaseOutcome::InProgress) => None,
            Some(ReleaseOutcome::Succeeded) | None => Some(Reply::ok("")),
            Some(outcome) => Some(Reply::failed(format!("the release is {outcome}: {}", release.reason))),
        }
    }

    fn sync_result(&self) -> Option<Reply> {
        let state = &self.world.state;
        let sync = state.syncs().next()?;
        let rollback = sync::rollback_progress(sync, state.services().map(AsRef::as_ref));
        if sync::is_busy(sync) || matches!(rollback, sync::RollbackProgress::InProgress) {
            return None;
        }
        let lines = sync
            .stacks
            .iter()
            .map(|(name, stack)| format!("{name}: {} {}\n", sync.status_of(stack), stack.message));
        let exit = if sync::has_succeeded(sync) { Exit::Ok } else { Exit::Failed };
        Some(Reply { exit, text: lines.collect() })
    }
}
