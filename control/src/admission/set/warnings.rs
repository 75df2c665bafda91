//! Warnings about a stack deployment or rollback as a whole.

use super::{Done, OwnedObjects};
use crate::model::{CERTIFICATE_LABEL, DeclaredSet, FileObjectKind, ObjectKind};
use crate::reconcile::history::{self, Selector};
use crate::state::State;

/// The [`stack_warnings`] of a rollback, plus one for each secret that returns to the value in that release's
/// files, which may have been revoked since.
pub fn rollback_warnings(before: &State, after: &State, owner: &str, to: Option<u64>) -> Vec<String> {
    let Ok(target) = history::release_target(before, owner, Selector::for_stack(to)) else {
        return Vec::new();
    };
    let set = &target.entry.set;
    let mut warnings = stack_warnings(after, set);
    let number = target.entry.number;
    let restored = after.releases_of(owner).pop();
    let mut spared = target.entry.withdrawn_services.clone();
    spared.retain(|name| {
        restored.is_some_and(|restored| restored.versions.get(name) < target.entry.versions.get(name))
    });
    if spared.is_empty() {
        warnings.extend(target.standing.warning(&format!("release {number} of {owner}")));
    }
    for service in spared {
        warnings.push(format!(
            "service {service} gets its version from before release {number}, because it was rolled back"
        ));
    }
    for service in super::rollback::without_unserved_versions(before, target.entry).set.keep {
        warnings.push(format!(
            "service {service} stays as it is, because it had never rolled out successfully by that release"
        ));
    }
    for secret in set.file_objects.iter().filter(|it| it.kind == FileObjectKind::Secret) {
        let has_declared_data = |state: &State| {
            let file_object = state.file_object_by_name(secret.kind, &secret.name);
            file_object.is_some_and(|it| state.has_same_data(it.current_version().1.payload, secret.payload))
        };
        if has_declared_data(after) && !has_declared_data(before) {
            warnings.push(format!(
                "secret {} returns to the value from that release's files; if you had replaced that value with \
                `rswarm secret update`, update it again",
                secret.name
            ));
        }
    }
    warnings
}

/// Warnings about differences from the project's files that remain after the set has been applied.
pub fn stack_warnings(state: &State, set: &DeclaredSet) -> Vec<String> {
    let bytes = |payload| state.payload(payload).map(|payload| &payload.bytes);
    let rotated = set.file_objects.iter().filter(|spec| {
        let current = state
            .file_object_by_name(spec.kind, &spec.name)
            .and_then(|it| bytes(it.current_version().1.payload));
        current.zip(bytes(spec.payload)).is_some_and(|(current, declared)| current != declared)
    });
    let mut warnings: Vec<String> = rotated
        .map(|spec| {
            if spec.labels.contains_key(CERTIFICATE_LABEL) {
                return format!("secret {} keeps its certificate, which is newer than this release's", spec.name);
            }
            format!(
                "{0} {1} uses the value from `rswarm {0} update`, which is newer than this release's; update the \
                project's files to match",
                spec.kind, spec.name
            )
        })
        .collect();
    warnings.extend(
        set.backups
            .iter()
            .flat_map(|(volume, spec)| crate::reconcile::backups::warnings(state, volume, spec)),
    );
    warnings.extend(early_prune_warning(state, set));
    warnings.extend(set.services.iter().filter(|_| set.compose.is_some()).filter_map(|declared| {
        state
            .service_by_name(&declared.spec.name)
            .filter(|_| !declared.fields.contains("replicas"))
            .and_then(|service| super::project::zero_replicas_warning(service))
    }));
    if set.compose.is_some() && !set.prune {
        let mut owned =
            OwnedObjects::for_owner(state, &set.owner).only_declared().without_services(&set.keep);
        owned.services.retain(|it| set.services.iter().all(|named| named.spec.name != it.spec.name));
        let mut orphans: Vec<&str> = owned.services.iter().map(|it| it.spec.name.as_str()).collect();
        owned.cron_jobs.retain(|it| !set.cron_jobs.contains_key(&it.name));
        orphans.extend(owned.cron_jobs.iter().map(|it| it.name.as_str()));
        orphans.sort_unstable();
        warnings.extend((!orphans.is_empty()).then(|| {
            format!(
                "found orphan services ({}) that the files no longer define; they keep running until you add --remove-orphans",
                orphans.join(", ")
            )
        }));
    }
    warnings
}

/// Warns if a deployment has pruned a service although a canary is still running, as it does with `--interrupt`.
fn early_prune_warning(state: &State, set: &DeclaredSet) -> Option<String> {
    let mut services = set.services.iter().filter_map(|declared| state.service_by_name(&declared.spec.name));
    let name = &services.find(|service| service.active_canary().is_some())?.spec.name;
    let (object, _) = state.releases_of(&set.owner).pop()?.changed_objects().find(|(object, done)| {
        object.kind == ObjectKind::Service
            && *done == Done::Removed
            && state.service_by_name(object.name).is_none()
    })?;
    Some(format!(
        "{object} is removed before the canary of {name} is promoted; if the stable tasks need it, prune in a later \
         deployment"
    ))
}
