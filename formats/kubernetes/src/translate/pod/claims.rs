//! Persistent storage. A claim becomes a named volume, unless a PersistentVolume supplies a directory or an NFS export.

use super::{Context, Diagnostics, PodTranslator, absolute_path};
use crate::claims::{CLAIM, VOLUME, is_reserved_for, satisfies, template_of, volume_name};
use crate::json::Json;
use crate::object::{Field, Object};
use crate::translate::placement;
use rswarm_control::model::{ContainerSpec, Mount, Propagation, VolumeScope, VolumeSpec};
use serde_json::Value;

impl PodTranslator<'_> {
    pub(super) fn mount_inline_storage(
        &mut self,
        volume: &Field<'_>,
        mount: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        check_host_path(volume, self.diagnostics);
        self.add_mount(String::new(), volume, mount, false, container);
    }

    pub(super) fn mount_claim_template(
        &mut self,
        claim: &Field<'_>,
        mount: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        if !claim["spec"]["volumeName"].is_null()
            || self.context.objects_of_kind(VOLUME).iter().any(|it| satisfies(it, claim))
        {
            self.diagnostics
                .warn(claim, "each pod gets a new volume on its node; PersistentVolumes are not used");
        }
        let name = format!(
            "{}-{}-{{{{.Task.Slot}}}}",
            claim["metadata"]["name"].text(),
            self.template.object.name()
        );
        self.add_mount(name, &Value::Null, mount, false, container);
    }

    pub(super) fn mount_claim(
        &mut self,
        reference: &Field<'_>,
        mount: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        let name = reference["claimName"].text();
        let claim = self.context.get("PersistentVolumeClaim", name).map_or(&Value::Null, |it| &it.0);
        if claim.is_null()
            && !self.context.objects_of_kind("StatefulSet").iter().any(|set| template_of(set, name).is_some())
        {
            return self
                .diagnostics
                .missing(reference, format!("PersistentVolumeClaim/{name} does not exist; create it"));
        }
        let volume = bound_volume(self.context, claim, reference, self.diagnostics);
        if let Some(volume) = volume {
            check_host_path(&volume.at("spec"), self.diagnostics);
            let terms = volume.at("spec.nodeAffinity.required.nodeSelectorTerms");
            match terms
                .list()
                .iter()
                .map(placement::term_constraints)
                .reduce(|a, b| placement::union_constraints(a?, b?))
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
            self.diagnostics
                .error(reference, "raw block volumes are not supported; remove the claim's volumeMode");
        } else if has_mode("ReadWriteOncePod") {
            self.diagnostics
                .error(reference, "rswarm restricts a volume to one node, not to one pod; use ReadWriteOnce");
        } else if has_mode("ReadWriteMany") && storage["nfs"].is_null() {
            self.diagnostics.warn(reference, "the volume is on one node, so its pods run there; use an NFS PersistentVolume to spread them");
        }
        self.add_mount(volume_name(name), storage, mount, reference["readOnly"].is_true(), container);
    }
}

/// Reports the claims that wait for a PersistentVolume.
pub fn check_claims(context: &Context<'_>, diagnostics: &mut Diagnostics) {
    for claim in context.objects_of_kind(CLAIM) {
        bound_volume(context, &claim.0, &claim.at("spec.volumeName"), diagnostics);
    }
}

/// The PersistentVolume bound to a claim. Reports a missing reference if the named volume does not exist or is reserved
/// for another claim.
fn bound_volume<'a>(
    context: &Context<'a>,
    claim: &Value,
    reference: &Field<'_>,
    diagnostics: &mut Diagnostics,
) -> Option<&'a Object> {
    let name = claim["spec"]["volumeName"].as_str().filter(|it| !it.is_empty())?;
    let volume = context.get(VOLUME, name).filter(|it| is_reserved_for(it, claim));
    if volume.is_none() {
        diagnostics.missing(
            reference,
            format!("PersistentVolume/{name} does not exist, or is reserved for another claim"),
        );
    }
    volume
}

fn check_host_path(storage: &Field<'_>, diagnostics: &mut Diagnostics) {
    let kind = storage.at("hostPath.type");
    match kind.text() {
        "" | "DirectoryOrCreate" => {}
        "FileOrCreate" => diagnostics.warn(&kind, "the file is not created; it must exist on the node"),
        _ => diagnostics.warn(&kind, "the path must exist on the node, but its type is not checked"),
    }
}

fn host_path(storage: &Value) -> Option<String> {
    storage["hostPath"]["path"].as_str().or(storage["local"]["path"].as_str()).map(absolute_path)
}

fn nfs_spec(storage: &Value) -> VolumeSpec {
    let nfs = &storage["nfs"];
    let mut options = storage["mountOptions"].strings();
    options.insert(0, format!("addr={}", nfs["server"].text()));
    // Default to NFSv4. `mount.nfs` would negotiate a version, but a direct kernel mount defaults to version 3.
    if !options.iter().any(|it| it.contains("vers=")) {
        options.push("nfsvers=4".into());
    }
    let driver_options =
        [("type", "nfs".into()), ("device", format!(":{}", nfs["path"].text())), ("o", options.join(","))];
    VolumeSpec {
        options: driver_options.map(|(key, value)| (key.to_owned(), value)).into(),
        ..VolumeSpec::default()
    }
}

impl PodTranslator<'_> {
    /// Adds a mount of `storage`, which is an inline pod volume, a PersistentVolume's spec, or null for a plain named
    /// volume. `name` is empty for an inline volume.
    fn add_mount(
        &self,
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
        // An inline hostPath uses the directory of whichever node runs the pod, whereas a claim pins its pods to the node
        // that holds the data.
        let scope = if name.is_empty() { VolumeScope::Node } else { VolumeScope::Auto };
        let bind = Mount::Bind { source: source.clone(), target, read_only, propagation, scope };
        let is_created = match storage["hostPath"]["type"].text() {
            "" => {
                let is_data = bind.writable_data_path().or(bind.read_only_data_path()).is_some();
                let is_runtime_state = ["/run/", "/var/run/"].iter().any(|parent| source.starts_with(parent))
                    && !source.ends_with(".sock");
                storage["local"].is_null() && (is_data || is_runtime_state && self.runtime.is_current())
            }
            kind => kind == "DirectoryOrCreate",
        };
        container.options.created_sources.extend(is_created.then_some(source));
        container.mounts.push(bind);
    }
}
