//! Rolls a stack back, for users and syncs alike, by applying the set of an earlier release again.

use super::super::{AdmissionResult, Rejection, RequestOptions, uploads};
use super::adoption::AdoptedObject;
use super::draft::{Draft, Entry};
use super::{OwnedObjects, plan_release, release};
use crate::ids::PayloadId;
use crate::model::{
    DeclaredSet, FileReference, Manifest, QualifiedName, Release, ReleaseOutcome, Reversal, RevisionCause,
    Service, ServiceSpec, TEMPLATE_HASH_LABEL, qualify,
};
use crate::reconcile::history::{
    self, CanaryReversion, Selector, Standing, Target, is_inherited, may_have_served,
};
use crate::reconcile::orchestrator::one_shot;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The release that a rollback with this `--to` returns to.
pub fn find_release<'a>(
    state: &'a State,
    owner: &str,
    to: Option<u64>,
) -> Result<&'a Arc<Release>, Rejection> {
    history::release_target(state, owner, Selector::for_stack(to)).map(|target| target.entry)
}

pub(in crate::admission) fn rollback(
    state: &State,
    owner: &str,
    to: Option<u64>,
    options: RequestOptions,
    now: Timestamp,
) -> AdmissionResult {
    let target = history::release_target(state, QualifiedName::normalize(owner), Selector::for_stack(to))?;
    let mut release = without_unserved_versions(state, target.entry);
    let mut standing = target.standing;
    if (to.is_none() || options.has_default_target) && !release.withdrawn_services.is_empty() {
        replace_withdrawn_versions(state, &mut release);
        standing = Standing::Good;
    }
    // A migration stays one, even if the service that awaited it returns to a version that does not.
    let awaited =
        |release: &Release| BTreeSet::from_iter(one_shot::awaited_in(&release.set).map(str::to_owned));
    let lost = &awaited(target.entry) - &awaited(&release);
    release.set.awaited.extend(lost.into_iter().filter(|_| state.stores_history()));
    let release = Arc::new(release);
    let target = Target { entry: &release, standing, ..target };
    plan_release(state, &rollback_set(state, target.entry, options), Some(&target), options, now)
}

/// Marks a draft's updates as returns to the versions of `target`.
pub(super) fn mark_reversals(
    draft: &mut Draft<'_>,
    set: &DeclaredSet,
    target: &Target<'_, Arc<Release>>,
    adopted: &[AdoptedObject],
) {
    let Draft { before: state, options, .. } = *draft;
    let release = target.entry;
    let awaited: BTreeSet<_> = one_shot::awaited_in(&release.set).collect();
    let skips_run = |service: &Service| {
        let name = service.spec.name.as_str();
        let is_one_shot = service.spec.mode.is_job()
            || awaited.contains(name)
            || (is_inherited(state, release, name) && one_shot::is_awaited(state, service));
        is_one_shot && !options.reruns && has_completed(state, target, service)
    };

    let mut restored = Vec::new();
    for entry in &mut draft.entries {
        match entry {
            Entry::Change(Change::CreateService(service)) => {
                service.skips_run = state.stores_history() && skips_run(service)
            }
            Entry::Change(Change::UpdateFileObject {
                file_object,
                payload: Some(payload),
                is_rotation,
                ..
            }) => {
                restored.push(*file_object);
                *is_rotation = state.stores_history()
                    && state.file_object(*file_object).is_some_and(|file_object| {
                        history::file_objects::overwritten_since(
                            state,
                            release,
                            file_object.kind,
                            &file_object.name,
                        ) == Some(*payload)
                    });
            }
            _ => {}
        }
    }

    let is_last_served = !state.releases_of(&release.set.owner).iter().any(|later| {
        later.number > release.number
            && later.rollback_to != Some(release.number)
            && later.outcome == Some(ReleaseOutcome::Succeeded)
    });
    let declared: BTreeSet<_> = set.services.iter().map(|declared| &declared.spec.name).collect();
    for (id, intent) in &mut draft.intents {
        let Some(service) = state.service(*id) else { continue };
        let name = &service.spec.name;
        let handed_back = adopted.iter().find_map(|object| object.earlier_version_of(service));
        // A service that stays only gets the restored secrets and configs, and returns to no version.
        let stays = handed_back.is_none() && !declared.contains(name);
        intent.skips_strategy = target.standing == Standing::Good || options.skips_canary;
        match history::revert_canary(state, service, &intent.spec.task, &restored).filter(|_| is_last_served)
        {
            Some(CanaryReversion::Stable(task)) => intent.spec.task = task,
            Some(CanaryReversion::Rotated) => intent.skips_strategy = false,
            // Its canary is not the stack's to promote.
            None if stays && service.active_canary().is_some() => intent.skips_strategy = false,
            None => {}
        }
        let version =
            handed_back.or(release.version_of(service)).filter(|_| state.stores_history() && !stays);
        // The run that it returns to is still going on, and other data would repeat it.
        if version == Some(service.current_record().version)
            && one_shot::is_running(state, service)
            && !options.reruns
            && !options.interrupts
        {
            intent.spec.task = service.spec.task.clone();
        }
        intent.reversal = version.map(|version| Reversal {
            version,
            uses_strategy: !intent.skips_strategy,
            skips_run: skips_run(service),
        });
    }
}

/// A release's outcome ignores the services that it has only inherited. Those that never served give way to their last
/// declarations that did, or else stay as they are now.
pub(super) fn without_unserved_versions(state: &State, target: &Release) -> Release {
    let mut sound = target.clone();
    let releases = state.releases_of(&target.set.owner);
    for (index, declared) in target.set.services.iter().enumerate() {
        let name = &declared.spec.name;
        if !is_inherited(state, target, name) {
            continue;
        }
        let late = late_success(state, &releases, target, name);
        if late.is_none() && may_have_served(state, target, name) {
            continue;
        }
        let service = state.service_by_name(name);
        let earlier = releases.iter().copied().rev().filter(|earlier| {
            earlier.number < target.number
                && may_have_served(state, earlier, name)
                && service.is_none_or(|service| release::has_sound_version(earlier, service))
        });
        let source = late
            .into_iter()
            .chain(earlier)
            .find_map(|earlier| Some((earlier, release::declaration_in(earlier, name)?)));
        if let Some((source, served)) = source {
            sound.set.services[index].clone_from(served);
            sound.versions.extend(source.versions.get(name).map(|version| (name.clone(), *version)));
            replace_workload_manifest(&mut sound, source, name);
        } else {
            sound.set.keep.insert(name.clone());
            let inherited = sound.manifests.extract_if(.., |manifest| manifest.is_workload_of(name)).next();
            let current = inherited.and(state.workload_manifest(name));
            let own = current.filter(|current| current.owner == target.set.owner);
            sound.manifests.extend(own.map(|current| Manifest::clone(current)));
        }
    }
    replace_blocked_templates(state, &releases, &mut sound);
    replace_withdrawn_leftovers(state, &mut sound);
    sound
}

/// The release whose version `target` passed over as failed, if that has served after all, and is not what the rollback undoes.
fn late_success<'a>(
    state: &State,
    releases: &[&'a Arc<Release>],
    target: &Release,
    name: &str,
) -> Option<&'a Arc<Release>> {
    let service = state.service_by_name(name)?;
    let inherited = target.versions.get(name)?;
    let (earlier, later) =
        releases.split_at(releases.partition_point(|release| release.number < target.number));
    let is_late_success = |version: &u64| {
        let succeeded = later.iter().filter(|release| release.outcome == Some(ReleaseOutcome::Succeeded));
        let mut undone = succeeded.chain(later.last());
        let is_redeployed = undone.any(|release| release.versions.get(name) == Some(version));
        version > inherited && service.has_served(*version) == Some(true) && !is_redeployed
    };
    earlier.iter().copied().rfind(|release| {
        !release.withdrawn_services.contains(name) && release.versions.get(name).is_some_and(is_late_success)
    })
}

/// A workload that was waiting to be pruned has only a manifest in a release, and no version that a rollback could have
/// withdrawn. If its template was withdrawn, it stays as it is now.
fn replace_withdrawn_leftovers(state: &State, target: &mut Release) {
    for manifest in &mut target.manifests {
        let name = qualify(&manifest.namespace, &manifest.name);
        let (Some(template), Some(service)) = (manifest.revisions.last(), state.service_by_name(&name))
        else {
            continue;
        };
        let mut revisions = service.previous.iter().zip(service.records());
        let last_use = revisions.rfind(|(revision, _)| template_hash(&revision.spec) == Some(&template.hash));
        let is_declared = target.set.services.iter().any(|declared| declared.spec.name == name);
        if last_use.is_some_and(|(_, record)| record.withdrawn)
            && !is_declared
            && let Some(current) =
                state.workload_manifest(&name).filter(|current| current.owner == target.set.owner)
        {
            manifest.clone_from(current);
        }
    }
}

/// A template that was written while its workload was blocked has never run. The one that ran instead takes its place.
fn replace_blocked_templates(state: &State, releases: &[&Arc<Release>], target: &mut Release) {
    let restored =
        target.set.services.iter().filter(|declared| !target.set.keep.contains(&declared.spec.name));
    let blocked = restored.filter_map(|declared| {
        let name = &declared.spec.name;
        let workload = target.workload_manifest(name).filter(|workload| !workload.blocked.is_empty())?;
        // An inherited declaration lacks the changes by hand that the release's version has.
        let service = state.service_by_name(name);
        let retained = service.and_then(|service| service.spec_of_version(target.version_of(service)?));
        let deployed = template_hash(retained.unwrap_or(&declared.spec))?;
        let has_deployed_template = |workload: &Manifest| {
            workload.revisions.last().is_some_and(|revision| revision.hash == *deployed)
        };
        let mut earlier = releases.iter().rev().filter(|earlier| earlier.number < target.number);
        let source =
            earlier.find(|earlier| earlier.workload_manifest(name).is_some_and(has_deployed_template))?;
        (!has_deployed_template(workload)).then(|| (name.clone(), source))
    });
    for (name, source) in blocked.collect::<Vec<_>>() {
        replace_workload_manifest(target, source, &name);
    }
}

fn template_hash(spec: &ServiceSpec) -> Option<&String> {
    spec.task.containers.first()?.labels.get(TEMPLATE_HASH_LABEL)
}

/// Gives the services that were rolled back from a release their earlier declarations, with what those refer to.
fn replace_withdrawn_versions(state: &State, release: &mut Release) {
    for name in release.withdrawn_services.clone() {
        let Some(source) = history::release_before_withdrawal(state, release, &name) else { continue };
        let Some(earlier) = release::declaration_in(source, &name) else { continue };
        replace_workload_manifest(release, source, &name);
        let set = &mut release.set;

        let mut substitute = earlier.clone();
        let is_declared = |name: &String| set.services.iter().any(|declared| declared.spec.name == *name);
        substitute.spec.depends_on.retain(|name, _| is_declared(name));
        substitute.spec.optional_dependencies.retain(is_declared);
        set.services.retain(|declared| declared.spec.name != name);
        set.services.push(substitute);
        set.autoscale.remove(&name);
        set.autoscale.extend(source.set.autoscale.get(&name).map(|policy| (name.clone(), policy.clone())));

        for file_object in &source.set.file_objects {
            let mut files =
                earlier.spec.task.containers.iter().flat_map(|container| container.options.file_references());
            if files.any(|(kind, file)| kind == file_object.kind && file.name == file_object.name) {
                set.file_objects
                    .retain(|later| later.kind != file_object.kind || later.name != file_object.name);
                set.file_objects.push(file_object.clone());
            }
        }
        for network in &source.set.networks {
            let is_joined = earlier.networks.iter().any(|joined| joined.network == network.name);
            if is_joined && set.networks.iter().all(|later| later.name != network.name) {
                set.networks.push(network.clone());
            }
        }
        release.versions.extend(source.versions.get(&name).map(|version| (name.clone(), *version)));
    }
}

/// Gives a release the workload that `source` has, and the ConfigMaps, Secrets and claims that it lacks for that.
fn replace_workload_manifest(release: &mut Release, source: &Release, service: &str) {
    let Some(workload) = source.workload_manifest(service) else { return };
    let is_needed = |manifest: &&Manifest| {
        ["ConfigMap", "Secret", Manifest::CLAIM].contains(&manifest.kind.as_str())
            && workload.json.contains(&format!("\"{}\"", manifest.name))
            && !release.manifests.iter().any(|later| later.is_same_object(manifest))
    };
    let needed: Vec<_> = source.manifests.iter().filter(is_needed).chain([workload]).cloned().collect();

    release.manifests.retain(|later| !later.is_workload_of(service));
    release.manifests.extend(needed);
}

/// Whether a one-shot service has completed in the version that it has in `target`.
fn has_completed(state: &State, target: &Target<'_, Arc<Release>>, service: &Service) -> bool {
    let version = target.entry.version_of(service);
    let has_served = version.and_then(|version| service.has_served(version));
    // A release can succeed beside an unfinished service that it has only inherited.
    let is_unfinished =
        is_inherited(state, target.entry, &service.spec.name) && version == Some(service.desired_version());
    has_served == Some(true) || target.standing != Standing::NeverServed && !is_unfinished
}

fn rollback_set(state: &State, target: &Release, options: RequestOptions) -> DeclaredSet {
    let mut set = uploads::rollback_set(state, release::build_rollback_set(state, target));
    if !options.restores_secrets {
        for file_object in &mut set.file_objects {
            file_object.payload = history::file_objects::revert(state, target, file_object).applied;
        }
        unpin_external_data(state, &mut set);
    }
    if options.keeps_scaling {
        keep_later_scaling(state, &mut set);
    }
    if target.index == 0 && set.compose.is_none() {
        // Earlier versions did not record whether a release came from `rswarm up`.
        let services = OwnedObjects::for_owner(state, &set.owner).services;
        set.compose = services.iter().find_map(|service| service.declaration.clone()?.compose);
        set.compose.iter_mut().for_each(|project| project.anonymous_generation = 0);
    }
    set
}

fn keep_later_scaling(state: &State, set: &mut DeclaredSet) {
    let Some(last) = state.releases_of(&set.owner).pop() else { return };
    for declared in &mut set.services {
        let Some(service) = state.service_by_name(&declared.spec.name) else { continue };
        let Some(undone) = release::declaration_in(last, &declared.spec.name) else { continue };
        let replicas = service.desired_spec().mode.replicas();
        let later_records = service.records().into_iter().skip(1);
        let mut successions = service.previous.iter().zip(later_records);
        if let Some(replicas) = replicas.filter(|count| undone.spec.mode.replicas() != Some(*count))
            && successions.any(|(old, new)| old.replaced_at >= last.at && new.cause == RevisionCause::Scale)
            && !service.spec.mode.is_job()
            && service.autoscale.is_none()
        {
            declared.spec.mode.resize(replicas);
        }
    }
}

/// Gives services the current data of external secrets and configs. No release has changed it, and the earlier data may
/// have been revoked.
pub(super) fn unpin_external_data(state: &State, set: &mut DeclaredSet) {
    for declared in &mut set.services {
        // New data would rerun a job.
        let job = state.service_by_name(&declared.spec.name).filter(|service| service.spec.mode.is_job());
        let job = job.filter(|job| !one_shot::is_one_shot(state, job));
        let service = state.service_by_name(&declared.spec.name).filter(|_| job.is_none());
        let containers = &mut Arc::make_mut(&mut declared.spec.task).containers;
        for (kind, file) in
            containers.iter_mut().flat_map(|container| container.options.file_references_mut())
        {
            if file.version != 0
                && let Some(file_object) = state.file_object_by_name(kind, &file.name)
                && job.is_none_or(|job| job.spec.task.matching_file_reference(file) != Some(file))
            {
                file.file_object = file_object.id;
                file.version = 0;
                file.payload = PayloadId::default();
            } else if let Some(latest) = service.and_then(|service| latest_data(service, file)) {
                file.version = latest.version;
                file.payload = latest.payload;
            }
        }
    }
}

/// The newest data that a service has had of a secret or config, which may have been removed since.
fn latest_data<'a>(service: &'a Service, file: &FileReference) -> Option<&'a FileReference> {
    let specs = service.previous.iter().map(|revision| &revision.spec).chain([&service.spec]);
    let used = specs.flat_map(|spec| spec.task.file_references());
    let newer = used.filter(|used| used.file_object == file.file_object && used.version > file.version);
    newer.max_by_key(|used| used.version)
}
