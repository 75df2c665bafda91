//! Stores Kubernetes objects, and keeps them in step with the releases of their stacks.

use super::{AdmissionResult, Rejection, RequestResult, require_feature_level, validate};
use crate::model::{ALL_NAMESPACES, DeclaredSet, Manifest, TemplateRevision, namespace_of};
use crate::rules::access::{Action, Caller};
use crate::state::{Change, State};
use crate::{level, reconcile::namespaces};

const OBJECTS_MAX: usize = 5_000;
const NAMESPACE_BYTES_MAX: usize = 128 << 20;

pub(super) fn write(
    state: &State,
    namespace: &str,
    upserts: &[Manifest],
    remove: &[Manifest],
) -> AdmissionResult {
    require_feature_level(state, level::NAMESPACES, "Kubernetes objects")?;
    if !namespace.is_empty() {
        namespaces::find_namespace(state, namespace)?;
    }
    let usage = |manifests: &mut dyn Iterator<Item = &Manifest>| {
        manifests.fold([0, 0], |[count, bytes], it| [count + 1, bytes + size(state, it)])
    };
    let used = usage(&mut state.manifests_in(namespace).map(|it| &**it));
    let freed = usage(&mut upserts.iter().chain(remove).filter_map(|it| stored_manifest(state, it)));
    let added = usage(&mut upserts.iter());
    let exceeds = |at: usize, max| added[at] > freed[at] && used[at] + added[at] - freed[at] > max;
    if exceeds(0, OBJECTS_MAX) || exceeds(1, NAMESPACE_BYTES_MAX) {
        return validate::invalid(format!(
            "a namespace holds at most {OBJECTS_MAX} Kubernetes objects and {} MiB; delete some first",
            NAMESPACE_BYTES_MAX >> 20
        ));
    }
    let puts = upserts.iter().map(|it| Change::PutManifest(Box::new(it.clone())));
    Ok((remove.iter().map(removal).chain(puts).collect(), RequestResult::Done))
}

pub(super) fn removal(it: &Manifest) -> Change {
    Change::RemoveManifest {
        namespace: it.namespace.clone(),
        kind: it.kind.clone(),
        name: it.name.clone(),
        version: it.version,
    }
}

/// Checks that a caller may store, replace or remove an object.
pub(super) fn authorize(state: &State, caller: &Caller, manifest: &Manifest) -> Result<(), Rejection> {
    // Binding an unbound PersistentVolume to a claim requires only the permission to create that claim.
    let is_unbound_form = |old: &Manifest| *old == Manifest { claim: String::new(), ..manifest.clone() };
    if !manifest.claim.is_empty() && stored_manifest(state, manifest).is_some_and(is_unbound_form) {
        return caller.require(Action::WriteStack, namespace_of(&manifest.claim));
    }
    stored_manifest(state, manifest).into_iter().chain([manifest]).try_for_each(|it| {
        if it.namespace.is_empty() || ["ResourceQuota", "LimitRange"].contains(&it.kind.as_str()) {
            return caller.require(Action::ManageNamespaces, ALL_NAMESPACES);
        }
        caller.require(if it.grants_roles { Action::ManageGrants } else { Action::WriteStack }, &it.namespace)
    })
}

/// Whether a stack's Kubernetes objects have changed since its last release.
pub(super) fn has_unreleased_changes(state: &State, set: &DeclaredSet) -> bool {
    let released = state.releases_of(&set.owner).pop().into_iter().flat_map(|it| &it.manifests);
    released
        .map(|it| (&it.json, &it.values))
        .ne(state.manifests_of(&set.owner).map(|it| (&it.json, &it.values)))
}

/// Returns the changes that restore a stack's Kubernetes objects to those of an earlier release.
pub(super) fn restore(state: &State, owner: &str, released: &[Manifest]) -> Result<Vec<Change>, Rejection> {
    let is_released =
        |it: &Manifest| released.iter().any(|other| other.kind == it.kind && other.name == it.name);
    let mut changes =
        Vec::from_iter(state.manifests_of(owner).filter(|it| !is_released(it)).map(|it| removal(it)));
    for previous in released {
        let mut new = Manifest { version: 0, deleted_at: None, ..previous.clone() };
        if let Some(old) = stored_manifest(state, previous) {
            if state.are_synced_together(owner, &old.owner) {
                continue;
            }
            if old.owner != owner {
                return Err(Rejection::FailedPrecondition(format!(
                    "{}/{} no longer belongs to {owner}; delete it first",
                    old.kind, old.name
                )));
            }
            if old.json == new.json && old.values == new.values {
                continue;
            }
            new.version = old.version;
            new.generation = old.generation + 1;
            new.retains_data = old.retains_data;
            for revision in std::mem::replace(&mut new.revisions, old.revisions.clone()) {
                new.push_revision(TemplateRevision { created_at: state.cluster_time(), ..revision });
            }
            let services =
                state.services().filter(|it| crate::model::namespace_of(&it.spec.name) == new.namespace);
            let in_use = services
                .filter(|_| !new.revisions.is_empty())
                .flat_map(|it| state.templates_in_use(it))
                .collect();
            new.prune_history(Manifest::HISTORY_MAX, &in_use);
        }
        changes.push(Change::PutManifest(Box::new(new)));
    }
    Ok(changes)
}

fn stored_manifest<'a>(state: &'a State, it: &Manifest) -> Option<&'a Manifest> {
    state.manifest(&it.namespace, &it.kind, &it.name).map(|it| &**it)
}

fn size(state: &State, manifest: &Manifest) -> usize {
    let values = manifest.values.values().filter_map(|it| state.payload(*it)).map(|it| it.bytes.0.len());
    manifest.json.len() + values.chain(manifest.revisions.iter().map(|it| it.json.len())).sum::<usize>()
}
