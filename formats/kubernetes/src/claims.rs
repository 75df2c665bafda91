//! Maps PersistentVolumeClaims to rswarm volumes, PersistentVolumes and StatefulSets.

use crate::json::{Json, object_mut, remove};
use crate::object::Object;
use crate::quantity::units;
use crate::selector;
use rswarm_control::model::{Manifest, is_volume_name, local_name, namespace_of, qualify};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;

pub(crate) const CLAIM: &str = Manifest::CLAIM;
pub(crate) const VOLUME: &str = "PersistentVolume";

/// The name of a claim's volume within its namespace.
pub(crate) fn volume_name(claim: &str) -> String {
    if is_volume_name(claim) {
        return claim.into();
    }
    let hash: String = Sha256::digest(claim).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("{claim:.100}_{hash}")
}

/// The name of the PersistentVolume that stands for a claim's volume on a node's disk.
pub(crate) fn local_volume_name(claim: &Object) -> String {
    let hex = crate::stored::hash(&qualify(claim.namespace(), claim.name()));
    format!("pvc-{}", [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &hex[range]).join("-"))
}

/// Removes the [name of its own volume](local_volume_name) from a claim that a client has read and sent back.
pub(crate) fn forget_local_volume(object: &mut Object) {
    if object.kind() == CLAIM && *object.at("spec.volumeName") == local_volume_name(object) {
        remove(object_mut(&mut object.0, "spec"), "volumeName");
    }
}

/// The template from which a StatefulSet makes the claim with this name.
pub(crate) fn template_of<'a>(set: &'a Object, claim: &str) -> Option<&'a Value> {
    let (stem, _) = claim.rsplit_once('-').filter(|(_, slot)| slot.parse::<u32>().is_ok())?;
    let mut templates = set.0["spec"]["volumeClaimTemplates"].items().iter();
    templates.find(|it| stem == format!("{}-{}", it["metadata"]["name"].text(), set.name()))
}

/// Whether `claim` is bound to `volume`, whose recorded claim has the qualified name `holder`. The name alone is not
/// enough, because a recreated claim may request different storage.
pub(crate) fn is_bound(volume: &Object, holder: &str, claim: &Object) -> bool {
    holder == qualify(claim.namespace(), claim.name())
        && match claim.at("spec.volumeName").text() {
            "" => is_reserved_for(volume, &claim.0) || has_same_storage_class(volume, &claim.0),
            name => name == volume.name(),
        }
}

/// The `claimRef` for the qualified name of a claim.
pub(crate) fn reference(claim: &str) -> Value {
    json!({"apiVersion": "v1", "kind": CLAIM, "namespace": namespace_of(claim), "name": local_name(claim)})
}

pub(crate) fn is_reserved_for(volume: &Object, claim: &Value) -> bool {
    ["namespace", "name"].into_iter().all(|key| volume.0["spec"]["claimRef"][key] == claim["metadata"][key])
}

/// Whether a PersistentVolume is not reserved, and has what a claim asks for.
pub(crate) fn satisfies(volume: &Object, claim: &Value) -> bool {
    let spec = &volume.0["spec"];
    let claim_spec = &claim["spec"];
    spec["claimRef"].is_null()
        && has_same_storage_class(volume, claim)
        && capacity(volume) >= units(&claim_spec["resources"]["requests"]["storage"])
        && claim_spec["accessModes"].items().iter().all(|mode| spec["accessModes"].items().contains(mode))
        && (claim_spec["selector"].is_null() || selector::matches(&claim_spec["selector"], volume.labels()))
}

/// Whether a claim's StorageClass, or else the default one, has the reclaim policy `Retain`.
pub(crate) fn has_retaining_class<'a>(
    manifests: impl Iterator<Item = &'a Arc<Manifest>>,
    claim: &Object,
) -> bool {
    let mut classes =
        manifests.filter(|manifest| manifest.kind == "StorageClass").map(|class| crate::stored::parse(class));
    let is_its_class = |class: &Object| match claim.at("spec.storageClassName").as_str() {
        Some(name) => class.name() == name,
        None => class.annotation("storageclass.kubernetes.io/is-default-class") == Some("true"),
    };
    classes.any(|class| is_its_class(&class) && class.0["reclaimPolicy"] == "Retain")
}

pub(crate) fn capacity(volume: &Object) -> Option<u64> {
    units(&volume.0["spec"]["capacity"]["storage"])
}

fn has_same_storage_class(volume: &Object, claim: &Value) -> bool {
    volume.0["spec"]["storageClassName"].text() == claim["spec"]["storageClassName"].text()
}
