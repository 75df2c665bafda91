//! Apply sets: objects that are declared together, such as a stack. A set is admitted against one state and committed
//! as one proposal, so it applies atomically. A set that changes something is recorded as a release, which the cluster
//! can roll back to.
//!
//! The objects of a set reference each other by name, including those that the set itself creates.

mod adoption;
mod compose;
mod created_paths;
mod declaration;
mod draft;
mod emit;
mod fields;
mod other_sources;
mod owned;
pub(super) mod project;
pub(super) mod pruning;
mod release;
mod removal;
mod result;
mod rollback;
mod scheduled;
mod source;
mod step;
pub(super) mod synced;
#[cfg(test)]
mod tests;
mod warnings;

pub use created_paths::limit_created_paths;
pub use fields::{copy as copy_field, names as field_names};
pub use owned::{OwnedObjects, objects_by_owner};
pub use result::{Done, ObjectOutcome, object_outcomes};
pub use rollback::find_release;
pub(super) use rollback::rollback;
pub use scheduled::check_older_client;
pub(super) use scheduled::restore_dependent_cron_jobs;
pub use warnings::{rollback_warnings, stack_warnings};

use super::{AdmissionResult, Rejection, RequestOptions, RequestResult, manifests, validate};
use crate::model::{Declaration, DeclaredService, DeclaredSet, QualifiedName, Release, Source, local_name};
use crate::reconcile::history::{Standing, Target};
use crate::state::{Change, State};
use crate::time::Timestamp;
use crate::util::spelling::sanitize_for_display;
use crate::{level, rules::support};
use draft::{DependencyGating, Draft};
use emit::Pruning;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of objects in an apply set.
pub const OBJECTS_MAX: usize = 1_000;
/// Maximum length in bytes of an apply set's origin (the file or commit that it was deployed from).
const ORIGIN_BYTES_MAX: usize = 512;

pub(super) fn apply(
    state: &State,
    set: &DeclaredSet,
    options: RequestOptions,
    now: Timestamp,
) -> AdmissionResult {
    let mut set = super::references::qualify_set(state, set)?;
    validate_set(state, &set)?;
    source::admit(state, &mut set)?;
    let rollout_options = [
        (!set.recreates.is_empty(), "recreating services"),
        (set.ignores_dependencies, "ignoring dependencies"),
        (set.prune && !set.keep.is_empty(), "pruning a stack that is deployed in part"),
    ];
    if let Some((_, feature)) = rollout_options.into_iter().find(|(is_set, _)| *is_set) {
        support::require_feature_level(state, level::ROLLOUTS, feature)?;
    }
    // Until all managers are upgraded, ignore the Compose settings, as older managers would.
    set.compose.take_if(|_| state.feature_level() < level::VOLUME_OBJECTS);
    set.awaited.retain(|_| state.stores_history());
    plan_release(state, &set, None, options, now)
}

/// Removes all objects of the stack `owner`, including objects created with the Docker CLI.
pub(super) fn remove(state: &State, owner: &str, now: Timestamp) -> AdmissionResult {
    remove_interrupting(state, owner, |_| true, now)
}

/// Like [`remove`], but stops only the selected ones among the pruned services and cron jobs that are finishing a run.
fn remove_interrupting(
    state: &State,
    owner: &str,
    is_selected: impl Fn(&str) -> bool,
    now: Timestamp,
) -> AdmissionResult {
    support::check_stacks(state)?;
    let owner = QualifiedName::normalize(owner);
    let is_released = !state.releases_of(owner).is_empty();
    let mut owned = OwnedObjects::with_one_offs(state, owner);
    let is_leaving = |name: &str, declaration: Option<&Declaration>| {
        declaration.is_some_and(|declaration| declaration.abandoned && declaration.owner == owner)
            && is_selected(name)
    };
    let services =
        state.services().filter(|service| is_leaving(&service.spec.name, service.declaration.as_ref()));
    owned.services.extend(services.cloned());
    let cron_jobs = state.cron_jobs().filter(|job| is_leaving(&job.name, job.declaration.as_ref()));
    owned.cron_jobs.extend(cron_jobs.cloned());
    if owned
        .services
        .iter()
        .any(|it| it.declaration.as_ref().is_some_and(|it| it.source_kind() == Source::KubernetesApi))
    {
        return validate::invalid(format!(
            "{owner} holds the workloads of the Kubernetes API; use `kubectl delete` or `helm uninstall`"
        ));
    }
    if owned.is_empty() && !is_released {
        return Err(Rejection::NotFound(format!("no such stack: {owner}")));
    }
    let set = DeclaredSet { owner: owner.to_owned(), prune: true, ..DeclaredSet::default() };
    let options = RequestOptions { interrupts: true, ..RequestOptions::default() };
    let (mut changes, _) = Draft::new(state, &set, &owned, &[], options, now)?.emit(Pruning::AtOnce)?;
    changes.extend(manifests::restore(state, owner, &[])?);
    if is_released {
        changes.push(Change::DropReleases { owner: owner.to_owned() });
    }
    Ok((changes, RequestResult::Done))
}

/// Plans the changes that deploy an apply set, including its release record. No release is recorded if nothing changes.
fn plan_release(
    state: &State,
    set: &DeclaredSet,
    target: Option<&Target<'_, Arc<Release>>>,
    options: RequestOptions,
    now: Timestamp,
) -> AdmissionResult {
    let rollback_to = target.map(|target| target.entry.number);
    let mut owned = OwnedObjects::removable_by(state, set);
    if let Some(to) = rollback_to {
        pruning::spare_unpruned_objects(state, &set.owner, to, &mut owned);
    }
    let adopted = rollback_to
        .map(|to| adoption::extract_adopted(state, set, to, &mut owned, options))
        .unwrap_or_default();
    let mut draft = Draft::new(state, set, &owned, &adopted, options, now)?;
    if let Some(target) = target {
        rollback::mark_reversals(&mut draft, set, target, &adopted);
        other_sources::restore(&mut draft, target.entry);
    } else if options.restores_template && state.stores_history() {
        for (id, intent) in &mut draft.intents {
            intent.reversal = state
                .service(*id)
                .and_then(|service| super::workloads::reversal_to(service, &intent.spec.task));
        }
    }
    let has_served = target.is_some_and(|target| target.standing != Standing::NeverServed);
    let gating = if set.ignores_dependencies {
        DependencyGating::None
    } else if has_served || state.feature_level() < level::ROLLOUTS {
        DependencyGating::NewServices
    } else {
        DependencyGating::All
    };
    draft.gate(set, gating);

    // The release describes the stack as it will be, whenever it is pruned.
    let (mut changes, after) = draft.emit(Pruning::AtOnce)?;
    let may_defer = target
        .is_none_or(|target| target.entry.manifests.is_empty() && pruning::replaces_working_service(&draft));
    let is_pruning_deferred = may_defer && pruning::can_wait(&draft, set);
    if is_pruning_deferred {
        changes = draft.emit(Pruning::AfterSuccess)?.0;
    }
    let after = super::autoscale::apply_declared_policies(state, after, set, &mut changes, now)?;
    changes.extend(synced::resume_autoscaling(&after, set));
    if rollback_to.is_none() {
        changes.extend(super::strategy::end_undeclared_canaries(state, &changes, set, now)?);
    }
    // If the set changes a service's dependencies but omits the service, its pending update is obsolete. Cancel it.
    let declared_names: BTreeSet<&str> =
        set.services.iter().map(|service| service.spec.name.as_str()).collect();
    let task =
        |state: &State, name: &str| state.service_by_name(name).map(|it| it.desired_spec().task.clone());
    let changed: BTreeSet<_> =
        declared_names.iter().copied().filter(|name| task(state, name) != task(&after, name)).collect();
    let is_side_effect = changed.is_empty() && target.is_none() && release::still_describes(state, set);
    changes.extend(super::pending::cancel_dependents(&after, changed, |it| {
        !declared_names.contains(it.spec.name.as_str())
    }));
    if let Some(target) = target {
        changes.extend(manifests::restore(state, &set.owner, &target.entry.manifests)?);
    } else if set.prune {
        // Sets from manifests never prune, so the stack no longer has any.
        changes.extend(manifests::restore(state, &set.owner, &[])?);
    }
    // If its services have already returned one by one, or stay as they are, the rollback still has to count.
    // Otherwise the next would not go further.
    let leaves_withdrawn = state.releases_of(&set.owner).pop().is_some_and(|last| {
        let spares_services = last.rollback_to != rollback_to
            && target.is_some_and(|target| {
                !target.entry.set.keep.is_empty() || !target.entry.withdrawn_services.is_empty()
            });
        (spares_services || !last.withdrawn_services.is_empty())
            && rollback_to.is_some_and(|to| to != last.number)
    });
    let is_change = leaves_withdrawn
        || (is_pruning_deferred && !pruning::is_already_planned(state, &after, set))
        || pruning::takes_back(state, set)
        || changes.iter().any(|change| !compose::is_adoption_only(state, change))
        || source::is_edited(state, set)
        || (target.is_none() && release::may_outlive_last(state, set));
    changes.extend(project::resume_declared(&after, set));
    if set.source_kind() != Source::KubernetesApi
        && !options.is_edit
        && (is_change && !is_side_effect || manifests::has_unreleased_changes(state, set))
    {
        let record = release::record(state, &after, set, target.map(|target| &**target.entry), now);
        changes.push(Change::AddRelease(Box::new(record)));
    }
    Ok((changes, RequestResult::Done))
}

fn validate_set(state: &State, set: &DeclaredSet) -> Result<(), Rejection> {
    support::check_stacks(state)?;
    validate::name("stack", local_name(&set.owner))?;
    if set.origin.len() > ORIGIN_BYTES_MAX {
        return validate::invalid(format!("origin: must not exceed {ORIGIN_BYTES_MAX} bytes"));
    }
    let count = set.networks.len() + set.file_objects.len() + set.services.len() + set.backups.len();
    if count > OBJECTS_MAX {
        return validate::invalid(format!("the stack has too many objects: {count} (maximum {OBJECTS_MAX})"));
    }
    let networks = set.networks.iter().map(|network| ("network", &network.name));
    let file_objects =
        set.file_objects.iter().map(|file_object| (file_object.kind.word(), &file_object.name));
    let services = set.services.iter().map(|service| ("service", &service.spec.name));
    let mut seen = BTreeSet::new();
    if let Some((kind, name)) =
        networks.chain(file_objects).chain(services).find(|object| !seen.insert(*object))
    {
        return validate::invalid(format!("{kind} {name} is declared twice"));
    }
    for DeclaredService { spec, fields, .. } in &set.services {
        if let Some(field) = fields.iter().find(|field| !field_names().any(|known| known == *field)) {
            return validate::invalid(format!(
                "service {}: unknown field `{}`; valid fields: {}",
                spec.name,
                sanitize_for_display(field),
                field_names().collect::<Vec<_>>().join(", ")
            ));
        }
    }
    check_cron_jobs(set)?;
    super::dependencies::check_set(state, set)
}

fn check_cron_jobs(set: &DeclaredSet) -> Result<(), Rejection> {
    let specs = || set.services.iter().map(|service| &service.spec);
    for name in set.cron_jobs.keys() {
        validate::name("cron job", local_name(name))?;
        if specs().all(|spec| spec.name != *name) {
            return validate::invalid(format!(
                "cron job {name} has no template: the stack has no service of that name"
            ));
        }
        if let Some(dependent) = specs().find(|spec| spec.depends_on.contains_key(name)) {
            let dependent = sanitize_for_display(&dependent.name);
            return validate::invalid(format!("{dependent} cannot depend on {name}, which is a cron job"));
        }
    }
    Ok(())
}
