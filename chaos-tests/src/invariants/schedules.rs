//! The invariants of cron jobs and backups.

use super::{CheckResult, ClusterView, Step, fail};
use rswarm_control::model::{CronJob, CronRunState, Overlap};
use rswarm_control::{Change, State};

pub(super) fn check_overlap(step: &Step<'_>) -> CheckResult {
    for change in &step.proposal.changes {
        let Change::StartCronRun { name, run, .. } = change else { continue };
        let (Some(planned), Some(job)) = (step.planned_from.cron_job(name), step.after.cron_job(name)) else {
            continue;
        };
        let running = job.history.iter().filter(|run| run.state == CronRunState::Running).count();
        if planned.spec.overlap != Overlap::Allow && running > 1 {
            return fail(format!(
                "{} starts beside another run, despite `{}`",
                run.name, planned.spec.overlap
            ));
        }
    }
    Ok(())
}

pub(super) fn check_runs_are_recorded(state: &State) -> CheckResult {
    for service in state.services() {
        let Some(job) = service.run_of.as_ref().map(|name| state.cron_job(name)) else { continue };
        if !job.is_some_and(|job| job.history.iter().any(|run| run.service == Some(service.id))) {
            return fail(format!("no cron job refers to the run {}", service.spec.name));
        }
    }
    Ok(())
}

pub(super) fn check_writers_stay_stopped(step: &Step<'_>) -> CheckResult {
    let is_stopped = |volume: &&str| {
        [step.planned_from, step.after]
            .iter()
            .all(|state| state.backup_run(volume).is_some_and(|run| run.stops_writers))
    };
    for change in &step.proposal.changes {
        if let Change::Assign { task, .. } = change
            && let Some(task) = step.after.task(*task)
            && let Some(volume) =
                task.spec.mounts().filter_map(|mount| mount.local_volume_name()).find(is_stopped)
        {
            return fail(format!("{} is assigned during the backup of {volume}", task.name()));
        }
    }
    Ok(())
}

pub(super) fn check_runs_finish(view: &ClusterView<'_>) -> CheckResult {
    let state = view.state;
    if let Some(policy) = state.backup_policies().find(|policy| policy.run.is_some()) {
        return fail(format!("the backup of {} does not finish: {:?}", policy.describe(), policy.run));
    }
    if let Some(job) = state.cron_jobs().find(|job| retains_too_many_runs(job)) {
        return fail(format!("{} retains the services of more runs than its limits allow", job.name));
    }
    for run in state.cron_jobs().flat_map(|job| &job.history) {
        let Some(service) = run.service else { continue };
        let has_deadline = state.service(service).is_some_and(|run| !run.spec.mode.deadline().is_zero());
        if run.state == CronRunState::Running && has_deadline {
            return fail(format!("{} is running, and its deadline is still to come", run.name));
        }
        let tasks = || state.tasks_of(service);
        let is_working = tasks().any(|task| task.is_live() && task.is_wanted());
        // A global job has no tasks while no node is eligible.
        if tasks().next().is_some() && is_working != (run.state == CronRunState::Running) {
            return fail(format!("{} is {}, which does not match its tasks", run.name, run.state));
        }
    }
    Ok(())
}

fn retains_too_many_runs(job: &CronJob) -> bool {
    let retained = job.history.iter().filter(|run| !run.is_active() && run.service.is_some());
    let (successful, failed): (Vec<_>, Vec<_>) =
        retained.partition(|run| run.state == CronRunState::Succeeded);
    successful.len() > job.spec.keep_successful as usize || failed.len() > job.spec.keep_failed as usize
}
