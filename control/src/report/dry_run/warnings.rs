//! The warnings that would come with the response to a request.

use super::simulation::Simulation;
use crate::admission::{
    Request, admit, find_release, find_service, rollback_warnings, service_rollback_warnings, stack_warnings,
};
use crate::model::{Availability, Task};
use crate::reconcile::orchestrator::is_blocked_by_disruption_budget;
use crate::reconcile::volumes::switch_warnings;
use crate::state::{Change, Proposal, State};
use crate::time::Timestamp;
use crate::warnings_by_service;

/// Warnings about the services that a request creates or changes. A rejected request has none.
pub fn request_warnings(state: &State, request: &Request, now: Timestamp) -> Vec<String> {
    let Ok((changes, _)) = admit(state, request, now) else { return Vec::new() };
    change_warnings(state, request, changes, now)
}

/// Like [`request_warnings`], for a request whose admission has produced `changes`.
pub fn change_warnings(
    state: &State,
    request: &Request,
    changes: Vec<Change>,
    now: Timestamp,
) -> Vec<String> {
    let mut requested = state.clone();
    if requested.apply(state.applied_index() + 1, &Proposal { changes, proposed_at: now }).is_err() {
        return Vec::new();
    }
    let is_changed = |id: &_| super::comparable_spec(state, *id) != super::comparable_spec(&requested, *id);
    let changed = Vec::from_iter(requested.service_ids().into_iter().filter(is_changed));
    let of_services = warnings_by_service(&requested, &changed).into_values().flatten();
    let changed_jobs =
        requested.cron_jobs().filter(|job| state.cron_job(&job.name).is_none_or(|it| it.job != job.job));
    let of_jobs = changed_jobs
        .flat_map(|job| crate::reconcile::namespaces::warnings(&requested, &job.placeholder_service()));
    deployment_warnings(state, &requested, request)
        .into_iter()
        .chain(of_services)
        .chain(of_jobs)
        .chain(drain_warnings(state, &requested, now))
        .collect()
}

/// Warnings for a request that drains a node: tasks that disruption budgets keep on the node, and cron runs that are
/// interrupted. Plans do not otherwise list these.
fn drain_warnings(before: &State, requested: &State, now: Timestamp) -> Vec<String> {
    let mut drained = requested.nodes().filter(|it| it.availability == Availability::Drain);
    let node =
        drained.find(|node| before.node(node.id).is_some_and(|it| it.availability != node.availability));
    let has_budget =
        requested.services().any(|it| it.spec.scheduling.is_some_and(|it| it.max_disrupted != 0));
    let Some(node) = node else { return Vec::new() };
    let is_active = |task: &Task| task.is_live() && task.is_wanted();
    let runs = Vec::from_iter(
        requested.tasks_on(node.id).filter(|it| is_active(it) && super::is_cron_run(requested, it.service)),
    );
    if !has_budget && runs.is_empty() {
        return Vec::new();
    }
    let mut simulation = Simulation::new(requested, now);
    simulation.run_to_completion(&|| false);
    let end = simulation.state();
    let host = &node.hostname;
    let blocked_tasks =
        end.tasks_on(node.id).filter(|task| is_active(task) && is_blocked_by_disruption_budget(end, task));
    let interrupted = runs.into_iter().filter(|task| !end.task(task.id).is_some_and(|it| is_active(it)));
    blocked_tasks
        .map(|task| format!("{} stays on {host} until --max-disrupted allows it to stop", task.name()))
        .chain(
            interrupted.map(|task| format!("{}, a cron job's task on {host}, is interrupted", task.name())),
        )
        .collect()
}

fn deployment_warnings(before: &State, requested: &State, request: &Request) -> Vec<String> {
    let (set, mut warnings) = match request {
        Request::By { request, .. } | Request::WithOptions { request, .. } => {
            return deployment_warnings(before, requested, request);
        }
        Request::ApplySet(set) => (set, stack_warnings(requested, set)),
        Request::RollbackSet { owner, to } => {
            let Ok(release) = find_release(before, owner, *to) else { return Vec::new() };
            (&release.set, rollback_warnings(before, requested, owner, *to))
        }
        Request::RollbackService { service, to, .. } => {
            let Ok(service) = find_service(requested, service) else { return Vec::new() };
            return service_rollback_warnings(before, &service, *to);
        }
        _ => return Vec::new(),
    };
    warnings.extend(set.services.iter().flat_map(|it| switch_warnings(before, Some(set), &it.spec)));
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Mount, ServiceSpec, VolumeSpec};
    use crate::testing::{Testbed, spec, with_task};

    fn with_data(name: &str) -> ServiceSpec {
        let source = "data".to_owned();
        let target = "/data".to_owned();
        let volume = VolumeSpec::default();
        let mount = Mount::Volume {
            source,
            target,
            read_only: false,
            no_copy: false,
            spec: volume,
            scope: Default::default(),
            upload: None,
        };
        with_task(spec(name, 1), |task| task.containers[0].mounts = vec![mount])
    }

    #[test]
    fn a_dry_run_names_the_other_writers_of_a_volume() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        testbed.service(with_data("db"));
        testbed.tick();
        let create = |spec| Request::CreateService { spec, networks: Vec::new() };
        let report = |spec| request_warnings(&testbed.state, &create(spec), testbed.now);
        assert_eq!(report(with_data("backup")), ["service db also writes to volume data"]);
        assert_eq!(report(spec("web", 1)), [""; 0]);
        assert_eq!(report(with_data("db")), [""; 0], "the name is taken");
        assert!(testbed.state.service_by_name("backup").is_none(), "nothing has changed");
    }
}
