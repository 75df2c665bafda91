//! Compose's commands on some services of a project: `stop`, `start`, `rm` and `down`. They record no release.

use super::super::{AdmissionResult, Rejection, RequestOptions, RequestResult, validate};
use super::draft::Draft;
use super::emit::Pruning;
use super::{OwnedObjects, compose};
use crate::model::{
    CronJob, DeclaredService, DeclaredSet, Desired, ONE_OFF_SERVICE_LABEL, Observed, QualifiedName, Service,
    dependency_order, sibling,
};
use crate::reconcile::orchestrator::{one_shot, open_slots, will_not_restart};
use crate::state::{Change, State};
use crate::time::Timestamp;
use crate::{level, rules::support};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest grace period, as for a container's own.
const STOP_GRACE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// A command on some services and cron jobs of a project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectChange {
    /// The project's stack.
    pub owner: String,
    /// The names of the services and cron jobs. Those that the stack does not have are ignored.
    pub services: BTreeSet<String>,
    /// What happens to them.
    pub action: ProjectAction,
}

/// What happens to the services of a [`ProjectChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectAction {
    /// Stop them until they are started, deployed, restarted or scaled up.
    Stop {
        /// Replaces the grace period of their tasks.
        grace: Option<Duration>,
    },
    /// Start them and their dependencies, if they were stopped or have exited.
    Start,
    /// Remove them and their one-off containers.
    Remove,
    /// Also remove what only they use, and the stack itself if nothing else is left. Volumes stay.
    Down,
}

impl ProjectChange {
    /// The set whose [outcomes](super::object_outcomes) describe the change.
    pub fn reported_set(&self, before: &State) -> DeclaredSet {
        let mut set = self.empty_set();
        if matches!(self.action, ProjectAction::Stop { .. } | ProjectAction::Start) {
            let selected = self.select(before);
            set.services.extend(selected.services.iter().map(|service| DeclaredService {
                spec: service.spec.clone(),
                fields: BTreeSet::new(),
                networks: Vec::new(),
            }));
            set.cron_jobs.extend(selected.cron_jobs.iter().map(|job| (job.name.clone(), job.spec.clone())));
        }
        set
    }

    /// What the change has not done.
    pub fn warnings(&self, after: &State) -> Vec<String> {
        let mut warnings = Vec::new();
        let services = self.select(after).services;
        match self.action {
            ProjectAction::Stop { .. } => {
                let tasks = services.iter().flat_map(|service| after.tasks_of(service.id));
                let unreachable = tasks.filter(|task| task.is_live() && after.is_lost(task));
                warnings.extend(
                    unreachable
                        .map(|task| format!("task {} stops only when its node reconnects", task.name())),
                );
            }
            ProjectAction::Start => {
                warnings.extend(services.iter().filter_map(|service| zero_replicas_warning(service)))
            }
            ProjectAction::Remove => {
                for job in OwnedObjects::with_one_offs(after, self.stack()).cron_jobs {
                    let removed = job.job.depends_on.keys().filter(|name| {
                        self.services.contains(*name) && !job.job.optional_dependencies.contains(*name)
                    });
                    warnings.extend(removed.map(|name| {
                        format!("cron job {} does not run until {name} is deployed again", job.name)
                    }));
                }
            }
            ProjectAction::Down => {
                let left = Vec::from_iter(workload_names(&OwnedObjects::with_one_offs(after, self.stack())));
                warnings.extend((!left.is_empty()).then(|| {
                    format!("left {}, which these files and profiles do not declare; --remove-orphans removes the whole project", left.join(", "))
                }));
            }
        }
        warnings
    }

    fn stack(&self) -> &str {
        QualifiedName::normalize(&self.owner)
    }

    fn empty_set(&self) -> DeclaredSet {
        DeclaredSet { owner: self.stack().to_owned(), ..DeclaredSet::default() }
    }

    /// The services and cron jobs that the change concerns. Those of manifests follow Kubernetes instead.
    fn select(&self, state: &State) -> OwnedObjects {
        let mut names = BTreeSet::new();
        let mut next: Vec<_> = self.services.iter().map(|name| QualifiedName::normalize(name)).collect();
        while let Some(name) = next.pop() {
            if names.insert(name) && self.action == ProjectAction::Start {
                let current = state.service_by_name(name).map(|service| &service.spec);
                let specs = OwnedObjects::declared_spec(state, name).into_iter().chain(current);
                next.extend(specs.flat_map(|spec| spec.depends_on.keys()).map(String::as_str));
            }
        }

        let OwnedObjects { mut services, mut cron_jobs, .. } =
            OwnedObjects::with_one_offs(state, self.stack());
        let removes = matches!(self.action, ProjectAction::Remove | ProjectAction::Down);
        services.retain(|service| {
            let spec = &service.spec;
            match spec.labels.get(ONE_OFF_SERVICE_LABEL).filter(|_| spec.is_one_off()) {
                Some(origin) => removes && names.contains(sibling(&spec.name, origin).as_str()),
                None => names.contains(spec.name.as_str()) && !service.has_manifest(),
            }
        });
        cron_jobs
            .retain(|job| names.contains(job.name.as_str()) && !job.placeholder_service().has_manifest());
        OwnedObjects { services, cron_jobs, ..OwnedObjects::default() }
    }
}

/// Groups services so that each stops before those that it depends on.
pub fn stop_order(services: &[Service]) -> Vec<BTreeSet<String>> {
    let dependencies =
        services.iter().map(|service| (service.spec.name.as_str(), &service.spec.depends_on)).collect();
    let (sorted, cyclic) = dependency_order(&dependencies);

    let mut group_of = BTreeMap::<&str, usize>::new();
    let mut groups = BTreeMap::<usize, BTreeSet<String>>::new();
    for name in sorted.into_iter().chain(cyclic).rev() {
        let group = group_of.get(name).copied().unwrap_or(0);
        groups.entry(group).or_default().insert(name.to_owned());
        for dependency in dependencies[name].keys() {
            let later = group_of.entry(dependency).or_default();
            *later = (*later).max(group + 1);
        }
    }
    groups.into_values().collect()
}

pub(in crate::admission) fn admit(state: &State, change: &ProjectChange, now: Timestamp) -> AdmissionResult {
    let selected = change.select(state);
    let changes = match change.action {
        ProjectAction::Stop { grace } => stop(state, &selected, grace)?,
        ProjectAction::Start => start(state, &selected),
        ProjectAction::Remove => remove(state, change, &selected, now)?,
        ProjectAction::Down => down(state, change, &selected, now)?,
    };
    Ok((changes, RequestResult::Done))
}

/// Starts a stopped service at once, because a user has asked for new tasks of it.
pub(in crate::admission) fn start_on_request(service: &Service) -> Vec<Change> {
    let mut changes = Vec::from_iter(resume(service));
    if service.held && !service.awaits_first_start() {
        changes.push(Change::StartService { service: service.id });
    }
    changes
}

/// Starts the stopped services and cron jobs that a set declares.
pub(super) fn resume_declared(state: &State, set: &DeclaredSet) -> Vec<Change> {
    let mut changes = Vec::new();
    for name in set.services.iter().map(|declared| &declared.spec.name) {
        changes.extend(state.cron_job(name).and_then(|job| resume_cron_job(job)));
        if let Some(service) = state.service_by_name(name).filter(|service| service.is_stopped()) {
            changes.extend(resume(service));
            changes.extend(set.ignores_dependencies.then_some(Change::StartService { service: service.id }));
        }
    }
    changes
}

pub(super) fn zero_replicas_warning(service: &Service) -> Option<String> {
    let name = &service.spec.name;
    let is_at_zero = service.desired_spec().mode.replicas() == Some(0) && service.autoscale.is_none();
    is_at_zero.then(|| format!("service {name} stays scaled to 0; `rswarm service scale {name}=1` starts it"))
}

fn stop(state: &State, selected: &OwnedObjects, grace: Option<Duration>) -> Result<Vec<Change>, Rejection> {
    support::require_feature_level(state, level::HISTORY, "stopping services")?;
    if grace > Some(STOP_GRACE_MAX) {
        return validate::invalid("timeout: must be at most 7 days");
    }
    let stop_service = |service: &Service| Change::StopService { service: service.id, stop_grace: grace };

    let mut changes: Vec<_> = selected.services.iter().map(|service| stop_service(service)).collect();
    for job in &selected.cron_jobs {
        changes.push(Change::StopCronJob { name: job.name.clone() });
        let runs = job.active_runs().filter_map(|run| state.service(run.service?));
        changes.extend(runs.map(|run| stop_service(run)));
    }
    Ok(changes)
}

fn start(state: &State, selected: &OwnedObjects) -> Vec<Change> {
    let mut changes: Vec<_> = selected.cron_jobs.iter().filter_map(|job| resume_cron_job(job)).collect();
    for service in &selected.services {
        changes.extend(resume(service));
        // As in Compose, a stopped migration runs again if it has failed, though never if it has completed.
        let is_one_shot = one_shot::is_one_shot(state, service);
        if (!is_one_shot || service.is_stopped()) && compose::has_exited(state, service, is_one_shot) {
            // A slot gets a new task once its last one is no longer wanted.
            let slots = open_slots(state, service.id);
            let ended = slots
                .values()
                .filter(|tasks| will_not_restart(service, tasks))
                .filter_map(|tasks| tasks.last())
                .filter(|task| !is_one_shot || task.observed != Observed::Completed);
            changes
                .extend(ended.map(|task| Change::SetDesired { task: task.id, desired: Desired::Shutdown }));
        }
    }
    changes
}

fn resume(service: &Service) -> Option<Change> {
    service.is_stopped().then_some(Change::ResumeService { service: service.id })
}

fn resume_cron_job(job: &CronJob) -> Option<Change> {
    job.stopped.then(|| Change::SuspendCronJob { name: job.name.clone(), suspended: false })
}

fn down(
    state: &State,
    change: &ProjectChange,
    selected: &OwnedObjects,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let owned = OwnedObjects::with_one_offs(state, change.stack());
    if owned.is_empty() && state.releases_of(change.stack()).is_empty() {
        return Ok(Vec::new());
    }
    let removed = workload_names(selected);
    let left = &workload_names(&owned) - &removed;
    if left.is_empty() && state.manifests_of(change.stack()).next().is_none() {
        let is_named =
            |name: &str| change.services.iter().any(|named| QualifiedName::normalize(named) == name);
        return Ok(super::remove_interrupting(state, change.stack(), is_named, now)?.0);
    }

    let unrelated = owned.clone().without_services(&removed);
    let mut objects = owned.without_services(&left);
    objects.networks.retain(|network| !unrelated.networks.contains(network));
    objects.file_objects.retain(|file_object| !unrelated.file_objects.contains(file_object));
    objects.backups.retain(|policy| !unrelated.backups.contains(policy));
    remove(state, change, &objects, now)
}

fn remove(
    state: &State,
    change: &ProjectChange,
    objects: &OwnedObjects,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let options = RequestOptions { interrupts: true, ..RequestOptions::default() };
    let draft = Draft::new(state, &change.empty_set(), objects, &[], options, now)?;
    Ok(draft.emit(Pruning::AtOnce)?.0)
}

fn workload_names(objects: &OwnedObjects) -> BTreeSet<String> {
    let services = objects.services.iter().map(|service| service.spec.name.clone());
    services.chain(objects.cron_jobs.iter().map(|job| job.name.clone())).collect()
}
