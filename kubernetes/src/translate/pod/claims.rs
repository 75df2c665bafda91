//! Persistent storage. A claim becomes a named volume, unless a PersistentVolume supplies a directory or an NFS export.

use super::{Pod, absolute_path};
use crate::json::Json;
use crate::object::{Field, Object};
use crate::quantity::units;
use crate::selector;
use crate::translate::placement;
use rswarm_control::model::{
    ContainerSpec, Mount, Propagation, VolumeScope, VolumeSpec, is_volume_name, namespace_of, qualify,
};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

impl<'a> Pod<'a> {
    pub(super) fn mount_inline_storage(
        &mut self,
        volume: &Field<'_>,
        mount: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        if volume["hostPath"]["type"] == "FileOrCreate" {
            self.diagnostics
                .warn(&volume.at("hostPath.type"), "the file is not created; it must exist on the node");
        }
        add_mount(String::new(), volume, mount, false, container);
    }

    pub(super) fn mount_claim_template(
        &mut self,
        claim: &Field<'_>,
        mount: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        if !claim["spec"]["volumeName"].is_null() || !self.candidates(claim).is_empty() {
            self.diagnostics
                .warn(claim, "each pod gets a new volume on its node; PersistentVolumes are not used");
        }
        let name = format!(
            "{}-{}-{{{{.Task.Slot}}}}",
            claim["metadata"]["name"].text(),
            self.template.object.name()
        );
        add_mount(name, &Value::Null, mount, false, container);
    }

    pub(super) fn mount_claim(
        &mut self,
        reference: &Field<'_>,
        mount: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        let name = reference["claimName"].text();
        let claim = self.context.get("PersistentVolumeClaim", name).map_or(&Value::Null, |it| &it.0);
        if claim.is_null() && !self.is_slot_claim(name) {
            return self
                .diagnostics
                .missing(reference, format!("PersistentVolumeClaim/{name} does not exist; create it"));
        }
        let volume = if claim.is_null() { None } else { self.bind(claim, reference, mount, &container.name) };
        if let Some(volume) = volume {
            let terms = volume.at("spec.nodeAffinity.required.nodeSelectorTerms");
            match terms
                .list()
                .iter()
                .map(placement::term_constraints)
                .reduce(|a, b| placement::either(a?, b?))
            {
                Some(Ok(mut constraints)) => {
                    constraints.retain(|it| !self.task.placement.constraints.contains(it));
                    self.task.placement.constraints.extend(constraints);
                }
                Some(Err(reason)) => self.diagnostics.error(reference, format!("{}: {reason}", volume.key())),
                None => {}
            }
        }
        let storage = volume.map_or(&Value::Null, |it| &it.0["spec"]);
        let has_mode = |mode: &str| claim["spec"]["accessModes"].items().iter().any(|it| it == mode);
        if claim["spec"]["volumeMode"] == "Block" {
            self.diagnostics.error(reference, "volumes are file systems; remove the claim's volumeMode");
        } else if has_mode("ReadWriteOncePod") {
            self.diagnostics
                .error(reference, "rswarm keeps a volume to one node, not to one pod; use ReadWriteOnce");
        } else if has_mode("ReadWriteMany") && storage["nfs"].is_null() {
            self.diagnostics.warn(reference, "the volume is on one node, so its pods run there; use an NFS PersistentVolume to spread them");
        }
        add_mount(volume_name(name), storage, mount, reference["readOnly"].is_true(), container);
    }

    /// Whether a StatefulSet's template gives one of its pods a claim with this name.
    fn is_slot_claim(&self, name: &str) -> bool {
        let Some((stem, _)) = name.rsplit_once('-').filter(|(_, slot)| slot.parse::<u32>().is_ok()) else {
            return false;
        };
        self.context.of_kind("StatefulSet").iter().any(|set| {
            let mut templates = set.0["spec"]["volumeClaimTemplates"].items().iter();
            templates.any(|it| stem == format!("{}-{}", it["metadata"]["name"].text(), set.name()))
        })
    }

    /// The claim's PersistentVolume. Bindings are not stored, so an implicit one must be unambiguous or already in use.
    fn bind(
        &mut self,
        claim: &Value,
        reference: &Field<'_>,
        mount: &Field<'_>,
        container: &str,
    ) -> Option<&'a Object> {
        if let Some(name) = claim["spec"]["volumeName"].as_str() {
            let volume = self.context.get("PersistentVolume", name);
            let volume = volume.filter(|it| it.0["spec"]["claimRef"].is_null() || is_reserved_for(it, claim));
            if volume.is_none() {
                self.diagnostics.missing(
                    reference,
                    format!("PersistentVolume/{name} does not exist, or is reserved for another claim"),
                );
            }
            return volume;
        }
        let all = self.context.of_kind("PersistentVolume");
        if let Some(reserved) = all.iter().find(|it| is_reserved_for(it, claim)) {
            return Some(reserved);
        }
        let mut candidates = self.candidates(claim);
        if candidates.is_empty() {
            return None;
        }
        let (state, namespace) = (self.context.state, self.context.namespace);
        let service = self.context.state.service_by_name(&qualify(self.context.namespace, self.service_name));
        let target = absolute_path(mount["mountPath"].text());
        let own = qualify(self.context.namespace, &volume_name(claim["metadata"]["name"].text()));
        // Another container may have a different volume at the same path.
        let mounts = || service.iter().flat_map(|it| it.spec.task.mounts());
        let named = state
            .services()
            .flat_map(|it| it.spec.task.mounts())
            .find(|it| matches!(it, Mount::Volume { source, .. } if *source == own));
        let same = service.iter().flat_map(|it| &it.spec.task.containers).filter(|it| it.name == container);
        let mut at_target = same.flat_map(|it| &it.mounts).chain(mounts());
        let in_use = match named.or_else(|| at_target.find(|it| it.target() == target)) {
            Some(Mount::Volume { source, spec, .. }) if *source == own && spec.options.is_empty() => {
                return None;
            }
            Some(Mount::Volume { source, .. }) if *source != own => None,
            mount => candidates.iter().copied().find(|it| mount.is_some_and(|mount| is_mount_of(mount, it))),
        };
        if in_use.is_some() {
            return in_use;
        }
        // The claims of other namespaces are not in the context, but their mounts show what they have bound.
        let foreign = state.services().filter(|it| namespace_of(&it.spec.name) != namespace);
        for mount in foreign.flat_map(|it| it.spec.task.mounts()) {
            candidates.retain(|it| !is_mount_of(mount, it));
        }
        let mut others = self.context.of_kind("PersistentVolumeClaim");
        others.retain(|it| {
            it.name() != claim["metadata"]["name"].text() && it.0["spec"]["volumeName"].is_null()
        });
        let bound = smallest(&candidates).filter(|best| {
            let is_rival = |other: &&Object| {
                smallest(&self.candidates(&other.0)).is_some_and(|it| it.name() == best.name())
            };
            !others.iter().any(is_rival)
        });
        if bound.is_none() {
            let message = "several claims or PersistentVolumes match, so the claim gets a new volume; set its volumeName to choose";
            self.diagnostics.warn(reference, message);
        }
        bound
    }

    /// The unreserved PersistentVolumes that satisfy a claim.
    fn candidates(&self, claim: &Value) -> Vec<&'a Object> {
        let (wanted, mut volumes) = (&claim["spec"], self.context.of_kind("PersistentVolume"));
        let claims = self.context.of_kind("PersistentVolumeClaim");
        let taken: BTreeSet<&str> = claims.iter().map(|it| it.0["spec"]["volumeName"].text()).collect();
        volumes.retain(|volume| {
            let spec = &volume.0["spec"];
            spec["claimRef"].is_null()
                && spec["storageClassName"].text() == wanted["storageClassName"].text()
                && capacity(volume) >= units(&wanted["resources"]["requests"]["storage"])
                && wanted["accessModes"].items().iter().all(|mode| spec["accessModes"].items().contains(mode))
                && (wanted["selector"].is_null() || selector::matches(&wanted["selector"], volume.labels()))
                && !taken.contains(volume.name())
        });
        volumes
    }
}

fn is_reserved_for(volume: &Object, claim: &Value) -> bool {
    ["namespace", "name"].into_iter().all(|key| volume.0["spec"]["claimRef"][key] == claim["metadata"][key])
}

fn is_mount_of(mount: &Mount, volume: &Object) -> bool {
    let storage = &volume.0["spec"];
    match mount {
        Mount::Bind { source, .. } => host_path(storage).as_ref() == Some(source),
        Mount::Volume { spec, .. } => !storage["nfs"].is_null() && nfs_spec(storage).options == spec.options,
        Mount::Tmpfs { .. } => false,
    }
}

fn capacity(volume: &Object) -> Option<u64> {
    units(&volume.0["spec"]["capacity"]["storage"])
}

/// The volume that is smaller than all others.
fn smallest<'a>(volumes: &[&'a Object]) -> Option<&'a Object> {
    let least = volumes.iter().map(|it| capacity(it)).min()?;
    let mut found = volumes.iter().copied().filter(|it| capacity(it) == least);
    found.next().filter(|_| found.next().is_none())
}

fn volume_name(claim: &str) -> String {
    if is_volume_name(claim) {
        return claim.into();
    }
    let hash: String = Sha256::digest(claim).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("{claim:.100}_{hash}")
}

fn host_path(storage: &Value) -> Option<String> {
    storage["hostPath"]["path"].as_str().or(storage["local"]["path"].as_str()).map(absolute_path)
}

fn nfs_spec(storage: &Value) -> VolumeSpec {
    let (nfs, mut options) = (&storage["nfs"], storage["mountOptions"].strings());
    options.insert(0, format!("addr={}", nfs["server"].text()));
    // `mount.nfs` would negotiate a version, but the kernel's own default is 3.
    if !options.iter().any(|it| it.contains("vers=")) {
        options.push("nfsvers=4".into());
    }
    let all =
        [("type", "nfs".into()), ("device", format!(":{}", nfs["path"].text())), ("o", options.join(","))];
    VolumeSpec { options: all.map(|(key, value)| (key.to_owned(), value)).into(), ..VolumeSpec::default() }
}

/// Mounts `storage`: a pod's volume, a PersistentVolume's spec, or null for a plain volume. `name` is empty for the first.
fn add_mount(
    name: String,
    storage: &Value,
    mount: &Value,
    is_read_only: bool,
    container: &mut ContainerSpec,
) {
    let target = absolute_path(mount["mountPath"].text());
    let read_only = is_read_only || mount["readOnly"].is_true() || storage["nfs"]["readOnly"].is_true();
    let Some(source) = host_path(storage) else {
        let spec = if storage["nfs"].is_null() { VolumeSpec::default() } else { nfs_spec(storage) };
        let scope = VolumeScope::Auto;
        return container.mounts.push(Mount::Volume {
            source: name,
            target,
            read_only,
            no_copy: true,
            spec,
            scope,
            upload: None,
        });
    };
    let propagation = match mount["mountPropagation"].text() {
        "HostToContainer" => Propagation::Slave,
        "Bidirectional" => Propagation::Shared,
        _ => Propagation::Private,
    };
    // A pod's own hostPath is whatever its node has, whereas a claim's data keeps its pods on one node.
    let scope = if name.is_empty() { VolumeScope::Node } else { VolumeScope::Auto };
    let bind = Mount::Bind { source: source.clone(), target, read_only, propagation, scope };
    let is_created = match storage["hostPath"]["type"].text() {
        "" => {
            storage["local"].is_null() && bind.writable_data_path().or(bind.read_only_data_path()).is_some()
        }
        kind => kind == "DirectoryOrCreate",
    };
    container.options.created_sources.extend(is_created.then_some(source));
    container.mounts.push(bind);
}
