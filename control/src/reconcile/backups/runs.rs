//! Starts backup runs that are due, and fails runs that cannot finish. A delayed run keeps its past due time, so any
//! number of missed times result in a single run.

use super::replicas;
use super::repositories::{record_removed_nodes, record_snapshot};
use super::source::{StartError, current_copy, readable_copy};
use crate::model::{BackupPolicy, BackupResult, BackupRun, Consistency, Service, Task};
use crate::reconcile::agenda::{Agenda, Scheduled};
use crate::reconcile::orchestrator::one_shot;
use crate::reconcile::plan::PlanBuilder;
use crate::rules::volume_use::VolumeIndex;
use crate::schedule;
use crate::state::{Change, State};
use crate::time::WallTime;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The number of concurrent backup runs on a node at which further scheduled runs wait.
const RUNS_PER_NODE_MAX: usize = 2;
/// The longest that a scheduled backup waits for the runs of jobs. A backup with consistency `stop` waits
/// indefinitely.
const RUN_WAIT_MAX: Duration = Duration::from_secs(3600);
/// Setting the clock back by less than this does not repeat a scheduled backup.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(600);
/// Maximum length of a stored error, in characters.
const ERROR_CHARS_MAX: usize = 2000;

/// When the policy became overdue, if it has: the second scheduled time that passed without a backup in any
/// destination.
pub fn overdue_since(policy: &BackupPolicy, now: WallTime) -> Option<WallTime> {
    policy.next?;
    let stored = policy.last_stored.as_ref().map(|result| result.started_at).unwrap_or_default();
    let first = next_time(policy, stored.max(policy.scheduled_since))?;
    next_time(policy, first).filter(|second| *second < now)
}

pub(crate) fn reconcile(builder: &mut PlanBuilder) {
    super::verify::remove_leftovers(builder);
    replicas::reconcile(builder);
    fail_interrupted_runs(builder);
    let wall_now = builder.wall_now;
    let (agenda, state) = builder.cache_and_state::<Agenda<BackupPolicy>>();
    let mut policies = agenda.due(state, wall_now);
    let Some(now) = wall_now else { return };
    policies.sort_by_key(|policy| policy.next);
    for before in policies {
        if before.is_template() {
            builder.caches.get_or_default::<Agenda<BackupPolicy>>().sleep(&before.volume, None);
            continue;
        }
        let state = builder.state();
        let mut policy = BackupPolicy::clone(&before);
        update_schedule(&mut policy, now);
        record_removed_nodes(state, &mut policy);
        if policy.run.is_none() && policy.next.is_some_and(|next| next <= now) {
            let index = &VolumeIndex::around_volume(state, &policy.volume);
            let should_wait = active_run(state, index, &policy, now).is_some()
                || possible_client(state, index, &policy).is_some();
            match run_wait_end(&policy).filter(|end| should_wait && *end > now) {
                Some(end) => builder.wake_at_wall(end),
                None => start_scheduled_run(state, index, &mut policy, now),
            }
        }
        if let Some(next) = policy.next.filter(|next| *next > now) {
            builder.wake_at_wall(next);
        }
        if policy != *before {
            builder.propose(policy.into_change());
        } else if policy.next.is_none_or(|next| next > now) {
            builder.caches.get_or_default::<Agenda<BackupPolicy>>().sleep(&policy.volume, policy.next);
        }
    }
    let next = builder.caches.get_or_default::<Agenda<BackupPolicy>>().next_wakeup();
    next.into_iter().for_each(|next| builder.wake_at_wall(next));
}

impl Scheduled for BackupPolicy {
    fn table(state: &State) -> &OrdMap<String, Arc<Self>> {
        state.backup_policy_map()
    }

    /// A removed node may have been the destination of any policy.
    fn woken_between(before: &State, after: &State) -> Vec<String> {
        if before.shares_nodes_with(after) {
            return Vec::new();
        }
        after.backup_policy_map().keys().cloned().collect()
    }
}

/// Fills in the times of a new, changed or resumed policy, and corrects those from a clock that was ahead.
pub(crate) fn update_schedule(policy: &mut BackupPolicy, now: WallTime) {
    let horizon = now.after(CLOCK_TOLERANCE);
    if policy.created_at == WallTime::default() || policy.created_at > horizon {
        policy.created_at = now;
        policy.next = None;
    }
    let skips_times = |next| next > horizon && next_time(policy, horizon).is_some_and(|time| time < next);
    if policy.next.is_none_or(skips_times)
        && let Some(next) = next_time(policy, now)
    {
        policy.scheduled_since = now;
        policy.next = Some(next);
    }
}

/// Builds a backup run that starts now, or returns why it cannot start.
pub(crate) fn new_run(
    state: &State,
    index: &VolumeIndex,
    policy: &BackupPolicy,
    now: WallTime,
) -> Result<BackupRun, StartError> {
    let name = &policy.volume;
    let run = unassigned_run(policy, now);
    if name.is_empty() {
        return Ok(run);
    }
    let (node, generation) = readable_copy(state, index, name)?;
    if let Some(job) = awaited_run(state, index, policy, now) {
        return Err(StartError::Busy(format!("a run of {job} uses volume {name}")));
    }
    if let Some(other) = replicas::awaited_replica(state, policy) {
        return Err(StartError::Busy(format!("volume {other} of another replica is being backed up")));
    }
    // Back up a service's volumes one at a time: one backup could freeze or stop the container in which another runs
    // its hooks.
    for (unit, _) in index.users(name) {
        if let Some(other) = unit.volume_uses.iter().find(|used| state.backup_run(&used.name).is_some()) {
            return Err(StartError::Busy(format!(
                "{} also uses volume {}, which is being backed up",
                unit.service.spec.name, other.name
            )));
        }
    }
    Ok(BackupRun { node: Some(node.id), generation, ..run })
}

/// Names a running job that a backup with consistency `stop` would interrupt, and must therefore wait for.
pub(crate) fn awaited_run(
    state: &State,
    index: &VolumeIndex,
    policy: &BackupPolicy,
    now: WallTime,
) -> Option<String> {
    active_run(state, index, policy, now).filter(|_| policy.spec.consistency == Consistency::Stop)
}

/// When a due backup stops waiting for jobs: at most halfway to its next scheduled time, so that it does not
/// become overdue.
fn run_wait_end(policy: &BackupPolicy) -> Option<WallTime> {
    let due = policy.next?;
    Some(due.after((next_time(policy, due)?.since(due) / 2).min(RUN_WAIT_MAX)))
}

/// Names a cron job or a one-shot service whose run writes to the volume or would be stopped by the backup. Includes runs
/// that are due, but not unschedulable runs.
fn active_run(state: &State, index: &VolumeIndex, policy: &BackupPolicy, now: WallTime) -> Option<String> {
    let stops = policy.spec.consistency == Consistency::Stop;
    let is_working =
        |task: &Task| task.is_live() && !state.is_lost(task) && (task.node.is_some() || task.note.is_empty());
    let user =
        index.users(&policy.volume).filter(|(_, used)| stops || used.is_writable).find_map(|(unit, _)| {
            let Some(job) = &unit.service.run_of else {
                let is_running = one_shot::is_at_work(state, &unit.service);
                return is_running.then(|| format!("service {}", unit.service.spec.name));
            };
            let job = state.cron_job(job)?;
            let mut tasks = job.active_runs().filter_map(|run| run.service).flat_map(|id| state.tasks_of(id));
            (tasks.any(|task| is_working(task)) || job.due(now).is_some())
                .then(|| format!("cron job {}", job.name))
        });
    let dependent =
        || one_shot::running_dependent(state, &index.services(&policy.volume)).map(one_shot::describe);
    user.or_else(|| stops.then(dependent)?)
}

/// Names a running job that can reach a service that a backup would stop. Kubernetes Jobs and one-off containers declare no
/// dependencies, so a common network is the only sign that they may be using it.
pub(crate) fn possible_client(state: &State, index: &VolumeIndex, policy: &BackupPolicy) -> Option<String> {
    if policy.spec.consistency != Consistency::Stop {
        return None;
    }
    let users = index.users(&policy.volume);
    let networks: BTreeSet<_> = users.flat_map(|(unit, _)| &unit.service.spec.task.networks).collect();
    let is_neighbor = |job: &Service| job.spec.task.networks.iter().any(|network| networks.contains(network));
    let job = state.services().find(|job| is_neighbor(job) && one_shot::is_at_work(state, job))?;
    Some(one_shot::describe(job))
}

/// Ends the run in progress, which also releases the tasks that it has stopped.
pub(crate) fn finish(policy: &mut BackupPolicy, result: BackupResult, now: WallTime) {
    let Some(BackupRun { id: run, started_at, .. }) = policy.run.take() else { return };
    let mut errors: Vec<_> =
        result.stored.iter().filter_map(|it| record_snapshot(policy, it, started_at)).collect();
    errors.extend(Some(result.error.clone()).filter(|error| !error.is_empty()));
    let error = match sanitize_error(&errors.join("; ")) {
        error if error.is_empty() && result.stored.is_empty() => "no snapshot was stored".to_owned(),
        error => error,
    };
    let result = BackupResult { run, started_at, finished_at: now.max(started_at), error, ..result };
    if !result.stored.is_empty() {
        policy.last_stored = Some(result.clone());
    }
    if result.error.is_empty() {
        policy.check_error.clear();
    }
    policy.last = Some(result);
}

/// Forgets the runs of a restored cluster and suspends its policies, because the original may still be running.
pub(crate) fn suspend_after_restore(state: &State, _: WallTime) -> Vec<Change> {
    state
        .backup_policies()
        .filter(|policy| !policy.is_template())
        .map(|policy| {
            let suspended = BackupPolicy::SUSPENDED_BY_RESTORE.to_owned();
            // Reset the last result to the last stored backup: a recorded failure may have been followed by backups that
            // the restored state does not know about.
            let last = policy.last_stored.clone();
            BackupPolicy { suspended, last, next: None, run: None, ..BackupPolicy::clone(policy) }
                .into_change()
        })
        .collect()
}

/// Converts an error message, which may quote a hook or a server, to a single line of bounded length that is safe to
/// print.
pub(crate) fn sanitize_error(error: &str) -> String {
    error.chars().map(|c| if c.is_control() { ' ' } else { c }).take(ERROR_CHARS_MAX).collect()
}

/// The first time after `after` at which a run is due.
pub(crate) fn next_time(policy: &BackupPolicy, after: WallTime) -> Option<WallTime> {
    let is_scheduled = policy.suspended.is_empty() && !policy.spec.schedule.expressions.is_empty();
    is_scheduled.then(|| schedule::next_after(&policy.spec.schedule, policy.created_at, after))?
}

fn start_scheduled_run(state: &State, index: &VolumeIndex, policy: &mut BackupPolicy, now: WallTime) {
    let runs = || state.backup_policies().filter_map(|other| other.run.as_ref());
    match new_run(state, index, policy, now) {
        Err(StartError::Busy(_)) => return,
        Ok(run) if runs().filter(|other| other.node == run.node).count() >= RUNS_PER_NODE_MAX => return,
        Ok(run) => policy.run = Some(run),
        Err(StartError::Failed(error)) => {
            policy.run = Some(unassigned_run(policy, now));
            finish(policy, BackupResult::failed(error), now);
        }
    }
    policy.next = next_time(policy, now);
}

/// Creates a backup run that has no node yet. Its ID derives from the time, so that a restored cluster or a recreated
/// policy never reuses an ID that a node remembers.
fn unassigned_run(policy: &BackupPolicy, now: WallTime) -> BackupRun {
    let id = policy.last.as_ref().map_or(0, |last| last.run).saturating_add(1).max(now.0);
    BackupRun { id, started_at: now, ..BackupRun::default() }
}

fn fail_interrupted_runs(builder: &mut PlanBuilder) {
    // Fall back to cluster time, so that tasks stopped for the backup need not wait until a new leader knows the
    // wall-clock time.
    let now = builder.wall_now.unwrap_or(WallTime(builder.now.0));
    for policy in builder.select(State::backup_policy_map, |policy| policy.run.is_some()) {
        let state = builder.state();
        let mut policy = BackupPolicy::clone(&policy);
        let Some(BackupRun { node: Some(node), generation, .. }) = policy.run else { continue };
        let current = current_copy(state, &policy.volume).map(|(node, generation)| (node.id, generation));
        let error = match state.node(node) {
            None => "the volume's node was removed during the backup".to_owned(),
            Some(node) if node.status.is_lost() => {
                format!("node {} was lost during the backup", node.hostname)
            }
            // Tasks may be waiting for the move, so the backup yields and is repeated afterwards.
            _ if state.volume(&policy.volume).is_some_and(|volume| volume.transfer.is_some()) => {
                policy.next = policy.next.map(|next| next.min(now));
                "a move of the volume interrupted the backup".to_owned()
            }
            _ if current != Ok((node, generation)) => {
                "the volume was replaced or removed during the backup".to_owned()
            }
            _ => continue,
        };
        finish(&mut policy, BackupResult::failed(error), now);
        builder.propose(policy.into_change());
    }
}
