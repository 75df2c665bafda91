//! Finds the objects of a synced stack that differ from what its sync has deployed. Every change of an object is a write,
//! also a native one, so the write records that.

use super::{Planner, key_of, stored};
use crate::diagnostic::Severity;
use crate::json::remove;
use crate::operation::RESTART_ANNOTATION;
use crate::stored::{CHANGE_CAUSE, LAST_APPLIED, REVISION_ANNOTATION};
use rswarm_control::admission::{Authority, BatchStep, Request, SyncAction};
use rswarm_control::model::{Manifest, Release};
use rswarm_control::state::State;
use serde_json::Value;
use std::collections::BTreeSet;

impl Planner<'_> {
    /// Adds the steps that record the drift of the synced stacks whose objects the write changes.
    pub(super) fn record_drift(&mut self) {
        if !self.write.stack.is_empty() || self.state.sync_map().is_empty() {
            return;
        }
        let is_changed = |old: &Manifest| {
            self.manifests.get(&key_of(old)).is_none_or(|new| {
                new.json != old.json || new.values != old.values || new.differences != old.differences
            })
        };
        let changed = self.baseline.manifests().filter(|old| !old.owner.is_empty() && is_changed(old));
        let owners: BTreeSet<_> = changed.map(|manifest| &manifest.owner).collect();

        for owner in owners {
            let Some((sync, stack)) = self.state.sync_of_manifests(owner) else { continue };
            let Some(release) = self.state.release(owner, stack.release) else { continue };
            let current = |released: &Manifest| self.manifests.get(&key_of(released)).map(|stored| &**stored);
            let objects = drifted_objects(self.state, release, current);

            let reported = self.submitted.iter().filter(|key| objects.contains(&key.to_string()));
            for key in reported.filter(|_| !sync.paused) {
                let name = &sync.name;
                let warning = format!(
                    "sync {name} deploys it from git, and will revert this change; to keep it, commit it, or run `rswarm sync pause {name}`"
                );
                self.plan.diagnostics.add(Severity::Warning, key.clone(), "", &warning);
            }
            let action = SyncAction::RecordDrift { stack: owner.clone(), objects };
            let request = Request::ChangeSync { name: sync.name.clone(), action };
            self.plan.steps.push(BatchStep { authority: Authority::Cluster, ..request.into() });
        }
    }
}

/// The objects of a release whose `current` form differs. A deleted Job does not count, because restoring it would run it
/// again.
pub(crate) fn drifted_objects<'a>(
    state: &State,
    release: &'a Release,
    current: impl Fn(&'a Manifest) -> Option<&'a Manifest>,
) -> BTreeSet<String> {
    let drifted = release.manifests.iter().filter(|released| match current(released) {
        // A later commit has moved it to another stack.
        Some(stored) if stored.owner != released.owner && !stored.owner.is_empty() => false,
        Some(stored) => has_drifted(state, released, stored),
        None => released.kind != "Job",
    });
    drifted.map(Manifest::reference).collect()
}

/// Whether an object differs from what a commit declares. `state` must have the values of both.
pub(crate) fn has_drifted(state: &State, released: &Manifest, current: &Manifest) -> bool {
    let mut values = released.values.values().zip(current.values.values());
    if !current.differences.is_empty() || values.any(|(old, new)| !state.has_same_data(*old, *new)) {
        return true;
    }
    if released.json == current.json {
        return false;
    }

    let mut declared = without_notes(stored::parse(released).0);
    let mut actual = without_notes(stored::parse(current).0);
    let service = state.service_by_name(&stored::service_of(released));
    let leaves_replicas =
        declared["spec"]["replicas"].is_null() || service.is_some_and(|service| service.autoscale.is_some());
    let leaves_suspension = declared["spec"]["suspend"] != true;
    for spec in [&mut declared, &mut actual].into_iter().filter_map(|object| object.get_mut("spec")) {
        if leaves_replicas {
            remove(spec, "replicas");
        }
        if leaves_suspension {
            remove(spec, "suspend");
        }
    }
    declared != actual
}

/// Removes what clients and the server only note on an object, including restarts.
fn without_notes(mut object: Value) -> Value {
    for path in ["/metadata", "/spec/template/metadata"] {
        let Some(metadata) = object.pointer_mut(path) else { continue };
        for field in ["managedFields", "uid", "creationTimestamp"] {
            remove(metadata, field);
        }
        let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) else {
            continue;
        };
        for name in [LAST_APPLIED, CHANGE_CAUSE, REVISION_ANNOTATION, RESTART_ANNOTATION] {
            annotations.remove(name);
        }
        if annotations.is_empty() {
            remove(metadata, "annotations");
        }
    }
    object
}
