//! Writes to derived objects that take some changes: the labels and annotations of a workload's pod, and the reclaim policy of
//! a claim's volume.

use super::merge::OBJECT_BYTES_MAX;
use super::{Planner, key_of};
use crate::claims::CLAIM;
use crate::json::{Json as _, object_mut, remove};
use crate::object::{Object, ObjectKey};
use crate::resource::Resource;
use crate::stored::{self, PARTLY_WRITABLE_KINDS, POD_METADATA};
use crate::{status, validate};
use rswarm_control::admission::{Done, Rejection};
use rswarm_control::model::Manifest;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const RECLAIM_POLICY: &str = "persistentVolumeReclaimPolicy";

impl Planner<'_> {
    /// The derived object that a write through the API changes, if that is of a kind which takes some changes.
    pub(super) fn partly_writable(&self, object: &Object) -> Option<Object> {
        let key = object.key();
        let is_candidate = self.write.stack.is_empty()
            && PARTLY_WRITABLE_KINDS.contains(&key.kind.as_str())
            && self.stored(&key).is_none();
        let resource = Resource::for_kind(&key.kind).filter(|_| is_candidate)?;
        status::get(self.state, resource, &key.namespace, &key.name)
            .filter(|current| !status::is_orphaned(self.state, current))
    }

    /// Stores the changes to a [derived object](Self::partly_writable). Returns what translation needs to see of them.
    pub(super) fn put_part(
        &mut self,
        object: &Object,
        current: &Object,
    ) -> Result<Option<Object>, Rejection> {
        self.plan.outcomes.push((object.key(), Some(Done::Updated)));
        if object.kind() == "Pod" {
            return self.put_pod_metadata(object, current);
        }
        self.put_reclaim_policy(object, current);
        Ok(None)
    }

    /// Drops the labels and annotations of pods that no longer exist.
    pub(super) fn forget_deleted_pods(&mut self, namespaces: &BTreeSet<String>) {
        let manifests = namespaces.iter().flat_map(|namespace| self.state.manifests_in(namespace));
        for manifest in manifests.filter(|manifest| manifest.kind == POD_METADATA) {
            let task = status::find_task(self.state, &manifest.namespace, &manifest.name);
            if task.is_none_or(|task| stored::parse(manifest).0["task"] != task.id.to_string()) {
                self.manifests.remove(&key_of(manifest));
            }
        }
    }

    fn put_pod_metadata(&mut self, pod: &Object, current: &Object) -> Result<Option<Object>, Rejection> {
        let key = ObjectKey { kind: POD_METADATA.into(), ..pod.key() };
        let old = self.manifests.get(&key).cloned();
        let read_version = pod.at("metadata.resourceVersion").text().parse::<u64>().ok();
        if old.as_ref().zip(read_version).is_some_and(|(old, read)| old.version > read) {
            return Err(Rejection::Conflict(format!("{} has changed since it was read; retry", pod.key())));
        }
        if !pod.0["spec"].is_null() && pod.0["spec"] != current.0["spec"] {
            let message = "only the labels and annotations of a workload's pod can be changed; change the workload instead";
            self.plan.diagnostics.error(&pod.at("spec"), message);
        }
        validate::check_metadata(pod, &mut self.plan.diagnostics);
        let Some(task) = status::find_task(self.state, &key.namespace, &key.name) else { return Ok(None) };

        let mut changes = old.as_ref().map_or_else(
            || json!({"kind": POD_METADATA, "metadata": {"namespace": key.namespace, "name": key.name}}),
            |old| stored::parse(old).0,
        );
        changes["task"] = task.id.to_string().into();
        for map in ["labels", "annotations"] {
            let recorded = object_mut(object_mut(&mut changes, "changes"), map);
            record_changes(recorded, &current.0["metadata"][map], &pod.0["metadata"][map]);
        }
        let changes = Object(changes);
        let mut manifest = old.as_deref().cloned().unwrap_or_else(|| Manifest {
            namespace: key.namespace.clone(),
            kind: key.kind.clone(),
            name: key.name.clone(),
            created_at: self.now,
            ..Manifest::default()
        });
        stored::store(&mut manifest, &changes);
        if manifest.json.len() > OBJECT_BYTES_MAX {
            self.plan.diagnostics.error(&pod.at("metadata"), "the labels and annotations exceed 512 KiB");
        }
        self.submitted.insert(key.clone());
        self.manifests.insert(key, Arc::new(manifest));
        Ok(Some(changes))
    }

    fn put_reclaim_policy(&mut self, volume: &Object, current: &Object) {
        let rest = |volume: &Object| {
            let mut spec = volume.0["spec"].clone();
            remove(&mut spec, RECLAIM_POLICY);
            (spec, volume.labels().string_map(), volume.at("metadata.annotations").string_map())
        };
        let policy = volume.at("spec").at(RECLAIM_POLICY);
        if rest(volume) != rest(current) || !["Retain", "Delete"].contains(&policy.text()) {
            let message = format!(
                "a claim's own volume takes only one change: {RECLAIM_POLICY} can be Retain or Delete"
            );
            return self.plan.diagnostics.error(&volume.root(), message);
        }

        let reference = &current.0["spec"]["claimRef"];
        let key = ObjectKey {
            namespace: reference["namespace"].text().into(),
            kind: CLAIM.into(),
            name: reference["name"].text().into(),
        };
        let claim = Resource::for_kind(CLAIM)
            .and_then(|claims| status::get(self.state, claims, &key.namespace, &key.name));
        let is_retained =
            |claim: &Object| crate::claims::has_retaining_class(self.state.manifests_in(""), claim);
        if *policy == "Delete" && claim.as_ref().is_some_and(is_retained) {
            let message =
                "the claim's StorageClass retains its data; after deleting the claim, use `rswarm volume rm`";
            return self.plan.diagnostics.error(&policy, message);
        }
        claim.into_iter().for_each(|claim| self.store_derived(claim));
        if let Some(claim) = self.manifests.get_mut(&key) {
            Arc::make_mut(claim).retains_data = *policy == "Retain";
        }
        self.manifests.remove(&ObjectKey { kind: Manifest::RETAINED_CLAIM.into(), ..key });
    }

    /// Keeps the reclaim policy of a claim that is being deleted.
    pub(super) fn remember_retention(&mut self, claim: &Manifest) {
        let Manifest { namespace, name, .. } = claim.clone();
        let object =
            json!({"kind": Manifest::RETAINED_CLAIM, "metadata": {"namespace": namespace, "name": name}});
        let kind = Manifest::RETAINED_CLAIM.into();
        let mut manifest = Manifest {
            namespace,
            kind,
            name,
            retains_data: true,
            created_at: self.now,
            ..Manifest::default()
        };
        stored::store(&mut manifest, &Object(object));
        self.manifests.entry(key_of(&manifest)).or_insert_with(|| Arc::new(manifest));
    }
}

/// Adds the differences between two maps to a merge patch.
fn record_changes(patch: &mut Value, old: &Value, new: &Value) {
    for (key, _) in old.entries().chain(new.entries()).filter(|(key, _)| old[*key] != new[*key]) {
        patch[key] = new[key].clone();
    }
}
