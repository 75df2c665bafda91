//! Claims and PersistentVolumes, including the claims that StatefulSets make from their templates.

use super::meta::{self, Scope};
use super::workload::Workload;
use crate::claims::{
    CLAIM, VOLUME, has_retaining_class, is_bound, local_volume_name, reference, template_of, volume_name,
};
use crate::json::Json;
use crate::object::Object;
use rswarm_control::model::{local_name, namespace_of, qualify};
use rswarm_control::reconcile::volumes::list_volumes;
use rswarm_control::state::State;
use serde_json::json;
use std::collections::BTreeSet;

/// Derives the PersistentVolumeClaims of StatefulSet pods, including former pods whose volume still exists.
pub(crate) fn stateful_set_claims(state: &State, namespace: Option<&str>, set: Option<&str>) -> Vec<Object> {
    let mut volumes = list_volumes(state);
    let mut claims = Vec::new();
    volumes.retain(|it| {
        !it.is_deleted() && (!it.copies.is_empty() || it.volume.as_ref().is_some_and(|it| it.generation != 0))
    });
    for workload in Workload::list(state, &["StatefulSet"], Scope { namespace, name: set }) {
        let set = &workload.object;
        let spec = &workload.object.0["spec"];
        let in_namespace = volumes.iter().filter(|it| namespace_of(&it.name) == set.namespace());
        let mut names = BTreeSet::from_iter(in_namespace.map(|it| local_name(&it.name).to_owned()));
        for template in spec["volumeClaimTemplates"].items() {
            let tasks = workload.tasks.iter().filter(|task| task.is_wanted());
            names.extend(
                tasks.map(|task| {
                    format!("{}-{}-{}", template["metadata"]["name"].text(), set.name(), task.slot)
                }),
            );
        }
        for name in names {
            let Some(template) = template_of(set, &name) else { continue };
            let mut claim = workload.child(CLAIM, &name, workload.created_at());
            for (key, value) in
                template["metadata"]["labels"].entries().chain(spec["selector"]["matchLabels"].entries())
            {
                meta::set(&mut claim, "metadata.labels", key, value.clone());
            }
            meta::set(&mut claim, "metadata", "annotations", template["metadata"]["annotations"].clone());
            let mut spec = template["spec"].clone();
            crate::json::remove(&mut spec, "volumeName");
            meta::set_section(&mut claim, "spec", spec);
            claims.push(claim);
        }
    }
    claims
}

pub(super) fn fill_claim_status(state: &State, claim: &mut Object) {
    let name = qualify(claim.namespace(), claim.name());
    let spec = &claim.0["spec"];
    let volume = state
        .manifests_in("")
        .find(|it| it.claim == name && is_bound(&meta::stored(state, it), &name, claim));
    // Only a claim that names a PersistentVolume can be Pending, because a local volume is created when its first task
    // starts.
    let status = match state.manifest(claim.namespace(), CLAIM, claim.name()) {
        Some(manifest) if !manifest.blocked.is_empty() => json!({"phase": "Pending"}),
        _ => {
            json!({"phase": "Bound", "accessModes": spec["accessModes"], "capacity": spec["resources"]["requests"]})
        }
    };
    let is_local = spec["volumeName"].text().is_empty();
    let volume =
        volume.map(|volume| volume.name.clone()).or_else(|| is_local.then(|| local_volume_name(claim)));
    meta::set_section(claim, "status", status);
    meta::set(claim, "spec", "volumeName", volume);
}

/// The PersistentVolume that stands for the data of a rendered claim, if that is on a node's disk.
pub(super) fn local_volume(state: &State, claim: &Object) -> Option<Object> {
    let name = local_volume_name(claim);
    let spec = Some(&claim.0["spec"]).filter(|spec| spec["volumeName"] == name)?;
    let metadata = &claim.0["metadata"];
    let identity = metadata["uid"].text();
    let mut volume =
        meta::derived_object(VOLUME, ("", &name), identity, Default::default(), meta::version(claim));
    meta::set(&mut volume, "metadata", "creationTimestamp", metadata["creationTimestamp"].clone());

    let retains_data = state.retains_data_of_claim(claim.namespace(), claim.name())
        || has_retaining_class(state.manifests_in(""), claim);
    let spec = json!({
        "accessModes": spec["accessModes"],
        "capacity": spec["resources"]["requests"],
        "claimRef": meta::reference(claim),
        "csi": {"driver": "rswarm", "volumeHandle": qualify(claim.namespace(), &volume_name(claim.name()))},
        "persistentVolumeReclaimPolicy": if retains_data { "Retain" } else { "Delete" },
        "storageClassName": spec["storageClassName"].as_str().unwrap_or(super::cluster::DEFAULT_CLASS),
        "volumeMode": "Filesystem",
    });
    meta::set_section(&mut volume, "spec", spec);
    meta::set_section(&mut volume, "status", json!({"phase": "Bound"}));
    Some(volume)
}

pub(super) fn fill_volume_status(state: &State, volume: &mut Object) {
    let holder = state.manifest("", VOLUME, volume.name()).map_or("", |it| &it.claim);
    let phase = match state.manifest(namespace_of(holder), CLAIM, local_name(holder)) {
        _ if holder.is_empty() => "Available",
        Some(claim) if is_bound(volume, holder, &meta::stored(state, claim)) => "Bound",
        _ => "Released",
    };
    meta::set(volume, "spec", "claimRef", meta::non_empty(holder).map(reference));
    meta::set_section(volume, "status", json!({"phase": phase}));
}
