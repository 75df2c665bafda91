//! Cron jobs whose runs fail, are missed or make no progress.

use super::{Kind, Problem, Severity, Subject};
use crate::model::{CronJob, CronRun, CronRunState};
use crate::reconcile::orchestrator::unmet_dependencies;
use crate::report::unschedulable;
use crate::state::State;
use crate::time::Timestamp;

/// Maximum number of consecutive runs that may be skipped or replaced due to overlap before a problem is reported.
const OVERLAPS_MAX: usize = 2;

/// Replaces the problems of individual cron runs with at most one problem per cron job.
pub(super) fn summarize_runs(state: &State, problems: &mut Vec<Problem>, now: Timestamp) {
    let is_run_problem = |problem: &mut Problem| matches!(problem.subject, Subject::Service(_, id) if state.service(id).is_some_and(|it| it.run_of.is_some()));
    let mut run_problems: Vec<Problem> = problems.extract_if(.., is_run_problem).collect();
    run_problems.sort();
    problems.extend(state.cron_jobs().filter_map(|job| {
        let degraded = blocked_run(state, job, &run_problems).or_else(|| failed_or_missed_run(job));
        let severity = if degraded.is_some() { Severity::Degraded } else { Severity::Warning };
        let (run, message) = degraded.or_else(|| overrunning_run(job)).or_else(|| recent_miss(job))?;
        Some(Problem {
            severity,
            kind: Kind::Cron,
            subject: Subject::CronJob(job.name.clone()),
            since: Some(Timestamp(run.finished_at.unwrap_or(run.scheduled_at).0).min(now)),
            message,
            command: format!("rswarm why --type cron {}", job.name),
        })
    }));
}

fn blocked_run<'a>(
    state: &State,
    job: &'a CronJob,
    run_problems: &[Problem],
) -> Option<(&'a CronRun, String)> {
    job.active_runs().find_map(|run| {
        let reason = match run.service {
            Some(id) => {
                let problem = run_problems
                    .iter()
                    .find(|it| it.subject.name() == run.name && it.severity != Severity::Warning);
                let without_nodes = || {
                    let reasons = state
                        .tasks_of(id)
                        .next()
                        .is_none()
                        .then(|| unschedulable::global_service_reasons(state, id));
                    reasons?.into_iter().next()
                };
                let without_dependency = || {
                    let (name, _) = unmet_dependencies(state, state.service(id)?)
                        .find(|(name, _)| state.service_by_name(name).is_none())?;
                    Some(format!("it waits for {name}, which was removed"))
                };
                problem.map(|it| it.message.clone()).or_else(without_dependency).or_else(without_nodes)?
            }
            None => {
                let mut tasks = job
                    .history
                    .iter()
                    .filter_map(|it| it.service)
                    .flat_map(|id| state.possibly_running_tasks(id));
                let task = tasks.find(|task| state.is_lost(task))?;
                format!(
                    "it waits for {} on the lost node {}",
                    task.name(),
                    state.node_of_task(task)?.hostname
                )
            }
        };
        Some((run, format!("a run is blocked: {reason}")))
    })
}

fn failed_or_missed_run(job: &CronJob) -> Option<(&CronRun, String)> {
    let run = job.last_result()?;
    match run.state {
        CronRunState::Failed => Some((run, format!("run {} failed: {}", run.name, run.message))),
        CronRunState::Missed => Some((run, run.message.clone())),
        _ => None,
    }
}

/// Reports a missed cron run until a run scheduled after the outage succeeds. A successful catch-up run does not clear
/// the report.
fn recent_miss(job: &CronJob) -> Option<(&CronRun, String)> {
    let missed = job.history.iter().rfind(|run| run.state == CronRunState::Missed)?;
    let mut later_runs = job.history.iter().filter(|run| Some(run.scheduled_at) > missed.finished_at);
    later_runs.all(|run| run.state != CronRunState::Succeeded).then(|| (missed, missed.message.clone()))
}

/// Reports a cron job whose runs last so much longer than its schedule's interval that they may be hung.
fn overrunning_run(job: &CronJob) -> Option<(&CronRun, String)> {
    let active = job.active_runs().next()?;
    let streak = |state| {
        let finished_runs = job.history.iter().rev().filter(|run| !run.is_active());
        let recent = finished_runs
            .take_while(|run| state == CronRunState::Replaced || Some(run.scheduled_at) > active.started_at);
        recent.take_while(|run| run.state == state).count()
    };
    let message = match (streak(CronRunState::Skipped), streak(CronRunState::Replaced)) {
        (count, _) if count > OVERLAPS_MAX => {
            format!("run {} is still active, so the last {count} scheduled times were skipped", active.name)
        }
        (_, count) if count > OVERLAPS_MAX => {
            format!("the last {count} runs were replaced before they finished")
        }
        _ => return None,
    };
    Some((active, message))
}
