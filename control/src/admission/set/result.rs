//! The per-object results of deploying an apply set.

use super::OwnedObjects;
pub use crate::model::Done;
use crate::model::{Declaration, DeclaredSet, Meta, Service};
use crate::state::State;
use std::collections::BTreeSet;

/// The deployment result for one object of an apply set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectOutcome {
    /// `network`, `service`, `secret`, `config`, `cron job` or `backup policy`.
    pub kind: &'static str,
    /// The object's name.
    pub name: String,
    /// The object's id; empty for the kinds that have none.
    pub id: String,
    /// What happened to the object.
    pub change: Done,
}

impl ObjectOutcome {
    fn new(kind: &'static str, name: &str, id: impl ToString, change: Done) -> Self {
        Self { kind, name: name.to_owned(), id: id.to_string(), change }
    }
}

/// The results for all objects of an apply set: declared objects in declaration order, then removed objects. `before`
/// and `after` are states from before and after the set was applied.
pub fn object_outcomes(before: &State, after: &State, set: &DeclaredSet) -> Vec<ObjectOutcome> {
    let done = |before: Option<Meta>, after: Meta| match before {
        None => Done::Created,
        Some(before) if before.version == after.version => Done::Unchanged,
        Some(_) => Done::Updated,
    };
    let networks = set.networks.iter().filter_map(|network| {
        let now = after.network_by_name(&network.name)?;
        let previous = before.network_by_name(&network.name);
        let done = done(previous.map(|previous| previous.meta), now.meta);
        Some(ObjectOutcome::new("network", &now.name, now.id, done))
    });
    let file_objects = set.file_objects.iter().filter_map(|file_object| {
        let find_file_object =
            |state: &State| state.file_object_by_name(file_object.kind, &file_object.name).cloned();
        let now = find_file_object(after)?;
        let previous = find_file_object(before);
        let done = done(previous.map(|previous| previous.meta), now.meta);
        Some(ObjectOutcome::new(file_object.kind.word(), &now.name, now.id, done))
    });
    let services = set.services.iter().filter_map(|service| {
        let name = &service.spec.name;
        let now = after.service_by_name(name)?;
        let previous = before.service_by_name(name);
        let done = match previous {
            None => Done::Created,
            Some(previous)
                if (previous.desired_spec(), &previous.spec) == (now.desired_spec(), &now.spec)
                    && previous.autoscale.as_ref().map(|it| &it.policy)
                        == now.autoscale.as_ref().map(|it| &it.policy)
                    && previous.is_stopped() == now.is_stopped()
                    && declared_fields(previous) == declared_fields(now) =>
            {
                Done::Unchanged
            }
            Some(_) => Done::Updated,
        };
        Some(ObjectOutcome::new("service", name, now.id, done))
    });
    let owned = OwnedObjects::with_one_offs(before, &set.owner);
    let gone_services = owned.services.iter().filter_map(|service| {
        let remaining = after.service(service.id);
        // A rollback gives an adopted service its earlier spec back.
        let is_disowned = service.declaration.is_some()
            && remaining.is_some_and(|remaining| remaining.declaration.is_none());
        let done = removal(remaining.map(|remaining| &remaining.declaration))
            .or(is_disowned.then_some(Done::Updated))?;
        Some(ObjectOutcome::new("service", &service.spec.name, service.id, done))
    });
    let gone_networks = owned.networks.iter().filter_map(|network| {
        let done = removal(after.network(network.id).map(|remaining| &remaining.declaration))?;
        Some(ObjectOutcome::new("network", &network.name, network.id, done))
    });
    let gone_file_objects = owned.file_objects.iter().filter_map(|file_object| {
        let done = removal(after.file_object(file_object.id).map(|remaining| &remaining.declaration))?;
        Some(ObjectOutcome::new(file_object.kind.word(), &file_object.name, file_object.id, done))
    });
    networks
        .chain(file_objects)
        .chain(services)
        .chain(scheduled_outcomes(before, after, set, &owned))
        .chain(gone_services)
        .chain(gone_file_objects)
        .chain(gone_networks)
        .collect()
}

/// How far the removal of an object has come, given its declaration if it still exists.
fn removal(remaining: Option<&Option<Declaration>>) -> Option<Done> {
    match remaining {
        None => Some(Done::Removed),
        Some(declaration) => Declaration::is_abandoned(declaration.as_ref()).then_some(Done::Leaving),
    }
}

/// The results for cron jobs and backup policies. Their runs change them too, so only their settings are compared.
fn scheduled_outcomes(
    before: &State,
    after: &State,
    set: &DeclaredSet,
    owned: &OwnedObjects,
) -> Vec<ObjectOutcome> {
    fn compare<T: PartialEq>(versions: [Option<T>; 2]) -> Option<Done> {
        match versions {
            [None, new] => new.map(|_| Done::Created),
            [Some(_), None] => Some(Done::Removed),
            [old, new] => Some(if old == new { Done::Unchanged } else { Done::Updated }),
        }
    }
    let states = [before, after];
    let mut outcomes = Vec::new();
    let removed = owned.cron_jobs.iter().filter(|it| after.cron_job(&it.name).is_none());
    for name in set.cron_jobs.keys().chain(removed.clone().map(|it| &it.name)) {
        let change = compare(states.map(|state| {
            state
                .cron_job(name)
                .map(|it| (&it.spec, &it.job, it.stopped, it.declaration.as_ref().map(|it| &it.fields)))
        }));
        outcomes.extend(change.map(|change| ObjectOutcome::new("cron job", name, "", change)));
    }
    let remaining = owned.cron_jobs.iter().filter_map(|job| after.cron_job(&job.name));
    let leaving = remaining.filter(|job| Declaration::is_abandoned(job.declaration.as_ref()));
    outcomes.extend(leaving.map(|job| ObjectOutcome::new("cron job", &job.name, "", Done::Leaving)));
    // Report the active runs of removed cron jobs as removed services, so that clients wait for their tasks to stop.
    let runs = removed.flat_map(|it| &it.history).filter_map(|run| before.service(run.service?));
    let active = runs.filter(|run| before.tasks_of(run.id).any(|task| task.is_live()));
    outcomes.extend(active.map(|run| ObjectOutcome::new("service", &run.spec.name, run.id, Done::Removed)));
    let removed = owned.backups.iter().map(|it| &it.volume).filter(|it| after.backup_policy(it).is_none());
    for volume in set.backups.keys().chain(removed) {
        let change = compare(
            states.map(|state| state.backup_policy(volume).map(|it| (&it.spec, it.declaration.is_some()))),
        );
        outcomes.extend(change.map(|change| ObjectOutcome::new("backup policy", volume, "", change)));
    }
    outcomes
}

fn declared_fields(service: &Service) -> Option<&BTreeSet<String>> {
    service.declaration.as_ref().map(|declaration| &declaration.fields)
}
