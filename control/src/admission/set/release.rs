//! Releases: each apply set that changes something is recorded, so that the cluster can roll back to it.

use super::super::Rejection;
use super::{DeclaredSet, Done, OwnedObjects, object_outcomes, rotation};
use crate::ids::{ContentId, PayloadId};
use crate::model::{ContentKind, DeclaredService, Release, ReleaseOutcome, ServiceSpec, same_namespace};
use crate::state::State;
use crate::time::Timestamp;
use crate::{hidden, level};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Finds the owner's release number `to`. By default, finds the latest earlier release that did not fail; a
/// superseded release is chosen only if none has succeeded.
pub fn find_release<'a>(
    state: &'a State,
    owner: &str,
    to: Option<u64>,
) -> Result<&'a Arc<Release>, Rejection> {
    let releases = state.releases_of(owner);
    let Some(current) = releases.last() else {
        return Err(Rejection::NotFound(format!("{owner} has no releases to roll back to")));
    };
    let Some(to) = to else {
        let earlier_releases = || releases.iter().copied().rev().skip(1);
        let last = |outcomes: [Option<ReleaseOutcome>; 2]| {
            earlier_releases().find(|release| outcomes.contains(&release.outcome))
        };
        let last_good = last([Some(ReleaseOutcome::Succeeded), None]);
        return last_good.or_else(|| last([Some(ReleaseOutcome::Superseded), Some(ReleaseOutcome::InProgress)])).ok_or_else(|| {
            Rejection::FailedPrecondition(match earlier_releases().next() {
                None => format!("{owner} has no release before {}", current.number),
                Some(_) => format!(
                    "all releases of {owner} before {} have failed\nhelp: choose one of `rswarm stack history {owner}` \
                     with --to",
                    current.number
                ),
            })
        });
    };
    releases.iter().copied().find(|release| release.number == to).ok_or_else(|| {
        let available: Vec<_> = releases.iter().map(|release| release.number.to_string()).collect();
        Rejection::NotFound(format!(
            "{owner} has no release {to}; available releases: {}",
            available.join(", ")
        ))
    })
}

/// The release record for an apply set that changes the state from `before` to `after`.
pub(super) fn record(
    before: &State,
    after: &State,
    set: &DeclaredSet,
    rollback_to: Option<u64>,
    now: Timestamp,
) -> Release {
    let changed = object_outcomes(before, after, set).into_iter().filter(|it| it.change != Done::Unchanged);
    let changes =
        changed.map(|it| (format!("{} {}", it.kind, it.name), it.change.word().to_owned())).collect();
    let (declared_count, adoption) = (set.services.len(), super::adoption::record_adopted(before, set));
    // Clear the one-time deploy options, so that a rollback to this release keeps anonymous volumes and restarts only
    // what differs.
    let mut set = DeclaredSet {
        keep: BTreeSet::new(),
        ignores_dependencies: false,
        recreates: BTreeSet::new(),
        ..set.clone()
    };
    set.compose.iter_mut().for_each(|compose| compose.anonymous_generation = 0);
    let last = before.releases_of(&set.owner).pop();
    if let Some(last) = last {
        add_omitted_objects(&mut set, &last.set, after);
        revert_failed_specs(&mut set.services[declared_count..], before, last);
    }
    if let Some(target_release) = rollback_to.and_then(|to| find_release(before, &set.owner, Some(to)).ok()) {
        set.contents = rotation::recorded_contents(before, target_release, set.contents);
    }
    let overwritten = rotation::overwritten_contents(before, after, &set);
    let unnamed = set.services[declared_count..].iter().map(|service| service.spec.name.clone()).collect();
    let contents: BTreeSet<(ContentKind, String)> =
        set.contents.iter().map(|content| (content.kind, content.name.clone())).collect();
    for service in &mut set.services {
        pin_versions(after, &contents, &mut service.spec);
        if let Some(applied) = OwnedObjects::declared_spec(after, &service.spec.name) {
            // Store the values now in effect, for rollbacks to this release. This cannot fail: the set was admitted.
            let _ = hidden::restore_redacted(&mut service.spec, Some(applied));
        }
    }
    let number = last.map_or(0, |last| last.number) + 1;
    let (outcome, changes, unnamed, (adopted, adopted_contents), overwritten_contents) =
        match before.feature_level() >= level::ROLLOUTS {
            true => (Some(ReleaseOutcome::InProgress), changes, unnamed, adoption, overwritten),
            false => Default::default(),
        };
    let (author, reason) = (String::new(), String::new());
    Release {
        number,
        at: now,
        author,
        rollback_to,
        set,
        index: 0,
        outcome,
        reason,
        changes,
        unnamed,
        manifests: Vec::new(),
        adopted,
        adopted_contents,
        overwritten_contents,
    }
}

/// Adds objects from the last release that `set` omits but did not prune. Otherwise a rollback to this release would
/// remove them.
fn add_omitted_objects(set: &mut DeclaredSet, last: &DeclaredSet, after: &State) {
    let mut owned = OwnedObjects::for_owner(after, &set.owner);
    let declared: BTreeSet<&String> = set.services.iter().map(|service| &service.spec.name).collect();
    owned.services.retain(|existing| !declared.contains(&existing.spec.name));
    owned.cron_jobs.retain(|existing| !declared.contains(&existing.name));
    owned.networks.retain(|existing| !set.networks.iter().any(|declared| declared.name == existing.name));
    owned.contents.retain(|existing| {
        !set.contents
            .iter()
            .any(|declared| (declared.kind, &declared.name) == (existing.kind, &existing.name))
    });
    let services = last.services.iter();
    let is_cron_job = |name: &String| owned.cron_jobs.iter().any(|existing| existing.name == *name);
    let services = services.filter(|previous| match last.cron_jobs.contains_key(&previous.spec.name) {
        true => is_cron_job(&previous.spec.name),
        false => owned.services.iter().any(|existing| existing.spec.name == previous.spec.name),
    });
    let policies = services.clone().filter_map(|it| last.autoscale.get_key_value(&it.spec.name));
    set.autoscale.extend(policies.map(|(name, policy)| (name.clone(), policy.clone())));
    set.services.extend(services.cloned());
    set.cron_jobs.extend(last.cron_jobs.clone().into_iter().filter(|(name, _)| is_cron_job(name)));
    for (volume, spec) in owned.backups.iter().filter_map(|it| last.backups.get_key_value(&it.volume)) {
        set.backups.entry(volume.clone()).or_insert_with(|| spec.clone());
    }
    let networks = last.networks.iter();
    let networks =
        networks.filter(|previous| owned.networks.iter().any(|existing| existing.name == previous.name));
    set.networks.extend(networks.cloned());
    let contents = last.contents.iter().filter(|previous| {
        owned
            .contents
            .iter()
            .any(|existing| (existing.kind, &existing.name) == (previous.kind, &previous.name))
    });
    set.contents.extend(contents.cloned());
}

/// For services that the `last` release failed to update, substitutes their specs from the last good release. A new
/// release that omits these services then does not inherit the failed change, and can succeed.
fn revert_failed_specs(unnamed: &mut [DeclaredService], state: &State, last: &Release) {
    let Ok(last_good) = find_release(state, &last.set.owner, None) else { return };
    let has_failed = matches!(last.outcome, Some(ReleaseOutcome::Failed | ReleaseOutcome::RolledBack));
    let is_service =
        |name: &str| !last.set.cron_jobs.contains_key(name) && !last_good.set.cron_jobs.contains_key(name);
    for service in
        unnamed.iter_mut().filter(|it| is_service(&it.spec.name) && has_changed(last, &it.spec.name))
    {
        let is_pending = state.service_by_name(&service.spec.name).is_some_and(|it| it.pending.is_some());
        let previous = last_good.set.services.iter().find(|it| it.spec.name == service.spec.name);
        if let Some(previous) = previous.filter(|_| has_failed || is_pending) {
            service.clone_from(previous);
        }
    }
}

fn has_changed(release: &Release, service: &str) -> bool {
    ["service", "cron job"].iter().any(|kind| release.changes.contains_key(&format!("{kind} {service}")))
}

/// Builds the apply set for a rollback to `target_release`. Anything that no later release changed is left as it is: services
/// that `target_release` omitted, and secrets and configs that were updated manually.
pub(super) fn build_rollback_set(state: &State, target_release: &Release) -> DeclaredSet {
    let releases = state.releases_of(&target_release.set.owner);
    let later_releases = || releases.iter().filter(|release| release.number > target_release.number);
    let is_untouched = |name: &&String| {
        OwnedObjects::declared_spec(state, name).is_some()
            && !later_releases().any(|release| has_changed(release, name))
    };
    let keep: BTreeSet<String> = target_release.unnamed.iter().filter(is_untouched).cloned().collect();
    let mut set = DeclaredSet { prune: true, ..target_release.set.clone() };
    set.services.retain(|service| !keep.contains(&service.spec.name));
    set.autoscale.retain(|name, _| !keep.contains(name));
    set.cron_jobs.retain(|name, _| !keep.contains(name));
    for content in &mut set.contents {
        content.payload = rotation::rollback_payload(state, target_release, content);
    }
    DeclaredSet { keep, ..set }
}

/// Pins the service's secrets and configs to their current versions. Those in `declared` are not pinned, because a
/// rollback restores their data before it restores the service.
fn pin_versions(state: &State, declared: &BTreeSet<(ContentKind, String)>, spec: &mut ServiceSpec) {
    if spec.task.payload_ids().next().is_none() {
        return;
    }
    let containers = &mut Arc::make_mut(&mut spec.task).containers;
    for (kind, file) in containers.iter_mut().flat_map(|container| container.options.content_files_mut()) {
        let content = state.content(file.content).or_else(|| state.content_by_name(kind, &file.name));
        let Some(content) = content.filter(|content| same_namespace(&content.name, &spec.name)) else {
            continue;
        };
        if declared.contains(&(kind, content.name.clone())) {
            (file.content, file.version, file.payload) = (ContentId::default(), 0, PayloadId::default());
            file.name.clone_from(&content.name);
        } else if file.version == 0 {
            let (version, current) = content.current_version();
            (file.content, file.version, file.payload) = (content.id, version, current.payload);
            (file.name, file.template) = (content.name.clone(), content.template);
        }
    }
}

#[cfg(test)]
mod tests;
