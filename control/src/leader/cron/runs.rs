//! The lifecycle of a cron run: it is queued, gets a service, finishes, and is eventually removed.

use super::outcome::{describe_omitted_nodes, outcome};
use crate::admission::check_run;
use crate::ids::ServiceId;
use crate::model::{CronJob, CronRun, CronRunState, Overlap, Service, ServiceSpec, Transition};
use crate::reconcile::plan::PlanBuilder;
use crate::state::{Change, State};
use crate::time::WallTime;
use std::time::Duration;

/// The minimum time for which a finished manual run is kept, so that `cron run` can read its logs.
const MANUAL_RETENTION: Duration = Duration::from_secs(10);

/// Updates runs that still wait for their dependencies or for a node to the current job template. Otherwise, a new release's
/// dependencies would unblock the previous release's job, and a run could start with code that was rolled back.
pub(super) fn update_blocked_runs(builder: &mut PlanBuilder, job: &CronJob) {
    for run in job.active_runs() {
        let service = run.service.and_then(|id| builder.state().service(id));
        let Some(service) =
            service.filter(|service| service.held || awaits_node(builder.state(), job, service)).cloned()
        else {
            continue;
        };
        let spec = job.run_spec(run);
        if spec != service.spec {
            builder.propose(set_spec(&service, spec));
        }
    }
}

/// As in Kubernetes, the Job of a CronJob keeps its template.
fn awaits_node(state: &State, job: &CronJob, run: &Service) -> bool {
    let is_kubernetes =
        job.declaration.as_ref().is_some_and(|declaration| declaration.source_kind().is_kubernetes());
    !is_kubernetes && run.spec.mode == job.job.mode && state.tasks_of(run.id).all(|task| task.node.is_none())
}

pub(super) fn record_results(builder: &mut PlanBuilder, job: &CronJob, now: WallTime) {
    for run in job.active_runs() {
        let service = run.service.and_then(|id| builder.state().service(id)).cloned();
        let result = match (run.state, service) {
            (CronRunState::Queued, _) if job.suspended && !run.manual => {
                (CronRunState::Skipped, "the cron job was suspended".into())
            }
            (CronRunState::Queued, _) => continue,
            (_, None) => (CronRunState::Failed, "its service was removed".into()),
            (_, Some(service)) if service.is_stopped() => (CronRunState::Failed, "it was stopped".into()),
            (_, Some(service)) => match outcome(builder.state(), &service, builder.now) {
                Some(Ok(())) => {
                    let omitted = describe_omitted_nodes(builder.state(), &service);
                    (CronRunState::Succeeded, omitted.unwrap_or_else(|| run.message.clone()))
                }
                Some(Err(why)) => {
                    let printable = why.chars().map(|c| if c.is_control() { ' ' } else { c });
                    (CronRunState::Failed, printable.take(2 * Transition::REASON_LEN_MAX).collect())
                }
                None => {
                    service.job_deadline_at().into_iter().for_each(|deadline| builder.wake_at(deadline));
                    continue;
                }
            },
        };
        job.end_run(builder.state(), run, result, now).into_iter().for_each(|change| builder.propose(change));
    }
}

/// Starts queued runs. Unless overlap is allowed, all tasks of their predecessors must have stopped.
pub(super) fn start_queued(builder: &mut PlanBuilder, job: &CronJob, now: WallTime, starts_left: &mut usize) {
    let is_exclusive = job.spec.overlap != Overlap::Allow;
    for run in job.history.iter().filter(|run| run.state == CronRunState::Queued) {
        let state = builder.state();
        if *starts_left == 0 || is_exclusive && job.history.iter().any(|run| is_busy(state, run)) {
            return;
        }
        if let Err(reason) = check_run(state, job, run) {
            let result = (CronRunState::Failed, format!("cannot create its service: {reason}"));
            job.end_run(state, run, result, now).into_iter().for_each(|change| builder.propose(change));
            continue;
        }
        let message = match now.since(run.scheduled_at.after(job.offset())).as_secs() {
            late if run.manual || late <= CronJob::START_GRACE.as_secs() => String::new(),
            late @ ..120 => format!("started {late} seconds late"),
            late => format!("started {} minutes late", late / 60),
        };
        let number = state.next_number();
        let run = CronRun { started_at: Some(now), message, ..run.clone() };
        builder.propose(Change::StartCronRun { name: job.name.clone(), number, run });
        guard_template(builder, job, ServiceId::mint(builder.state().id_seed(), number));
        *starts_left -= 1;
        if is_exclusive {
            return;
        }
    }
}

/// Keeps a plan that starts a run from being applied with a newer template. The run's service is derived from the
/// template when the entry is applied, but its tasks were counted and placed for the template that the leader saw.
fn guard_template(builder: &mut PlanBuilder, job: &CronJob, run: ServiceId) {
    if !job.suspended {
        // This changes nothing, and is stale if the cron job has another version.
        return builder.propose(job.advance(job.created_at, job.next, 0));
    }
    // A suspended cron job cannot be advanced, so the plan repeats the spec of the manual run instead.
    if let Some(service) = builder.state().service(run).cloned() {
        builder.propose(set_spec(&service, service.spec.clone()));
    }
}

fn set_spec(service: &Service, spec: ServiceSpec) -> Change {
    Change::UpdateService {
        service: service.id,
        version: service.meta.version,
        spec: Box::new(spec),
        endpoint: service.endpoint.clone(),
        author: service.author.clone(),
        rollback: None,
        reversal: None,
    }
}

/// Removes the services of finished runs that exceed the history limits, and clears references to services that no
/// longer exist. Returns whether there were any, including those that have to stay for now.
pub(super) fn prune(builder: &mut PlanBuilder, job: &CronJob, now: WallTime) -> bool {
    let mut has_surplus = false;
    let mut successful = job.spec.keep_successful;
    let mut failed = job.spec.keep_failed;
    for run in job.history.iter().rev().filter(|run| !run.is_active()) {
        let Some(id) = run.service else { continue };
        let service = builder.state().service(id).cloned();
        let remaining = if run.state == CronRunState::Succeeded { &mut successful } else { &mut failed };
        if service.is_some() && *remaining > 0 {
            *remaining -= 1;
            continue;
        }
        has_surplus = true;
        let retained_until =
            run.finished_at.filter(|_| run.manual && service.is_some()).map(|at| at.after(MANUAL_RETENTION));
        // Ignore a retention deadline that is too far in the future: it was recorded by a clock that ran ahead.
        if let Some(until) =
            retained_until.filter(|until| *until > now && until.since(now) < 2 * MANUAL_RETENTION)
        {
            builder.wake_at_wall(until);
        } else if !is_busy(builder.state(), run) {
            builder.propose(job.record(Some(run.state), CronRun { service: None, ..run.clone() }));
        }
    }
    has_surplus
}

/// Whether a run is running, or has tasks that have not stopped yet.
pub(crate) fn is_busy(state: &State, run: &CronRun) -> bool {
    run.state == CronRunState::Running
        || run.service.is_some_and(|id| state.possibly_running_tasks(id).next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{CronAction, Request, apply_cron_defaults};
    use crate::leader::control_loop::tick;
    use crate::model::{CronSpec, Mode, Schedule};
    use crate::testing::{Testbed, spec, testbed, with_task};

    fn template(completions: u32, image: &str) -> Box<ServiceSpec> {
        let mut job = with_task(spec("job", 1), |task| task.containers[0].image = image.into());
        apply_cron_defaults(&mut job);
        job.mode = Mode::ReplicatedJob { completions, max_concurrent: completions, deadline: Duration::ZERO };
        Box::new(job)
    }

    fn daily() -> CronSpec {
        let schedule = Schedule { expressions: vec!["@daily".into()], ..Schedule::default() };
        CronSpec { schedule, ..CronSpec::default() }
    }

    fn act(testbed: &mut Testbed, action: CronAction) {
        let request = Request::ChangeCronJob { name: "job".into(), action, now: WallTime(testbed.now.0) };
        testbed.submit(&request).expect("the request is valid");
    }

    #[test]
    fn a_run_follows_one_template_if_its_cron_job_is_updated_while_it_starts() {
        for (is_suspended, image) in [(false, "old"), (false, "new"), (true, "old"), (true, "new")] {
            let mut testbed = testbed();
            act(
                &mut testbed,
                CronAction::Create { spec: daily(), job: template(3, "old"), networks: vec![] },
            );
            if is_suspended {
                act(&mut testbed, CronAction::Suspend);
            }
            testbed.tick();
            act(&mut testbed, CronAction::Run);

            let plan = tick(&testbed.state, &testbed.heartbeats, testbed.now);
            let job = template(1, image);
            act(&mut testbed, CronAction::Update { version: None, spec: daily(), job, networks: vec![] });
            if testbed.commit(plan.changes).is_err() {
                testbed.tick();
            }

            let run = testbed.state.services().next().expect("the run has started");
            let completions = run.spec.mode.replicas().expect("the job is replicated");
            let started = (completions, run.spec.task.containers[0].image.as_str());
            assert!([(3, "old"), (1, image)].contains(&started), "{started:?}");
            assert_eq!(testbed.tasks(run.id).len(), completions as usize, "suspended: {is_suspended}");
        }
    }
}
