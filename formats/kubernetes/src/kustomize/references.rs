//! Updates the references to objects that a build has renamed.

use super::item::{Item, is_namespaced, namespace_or_default, visit};
use crate::json::Json as _;
use crate::object::{ObjectKey, join_path};
use serde_json::Value;

/// A pseudo-kind in `REFERENCES` that matches the pod spec of any workload.
const POD: &str = "PodSpec";
/// The fields that refer to other objects, as (referring kind, path of the mapping, key that holds the name, target
/// kind). An empty target kind is read from the mapping's own `kind` field.
const REFERENCES: &[(&str, &str, &str, &str)] = &[
    (POD, "containers.env.valueFrom.configMapKeyRef", "name", "ConfigMap"),
    (POD, "containers.env.valueFrom.secretKeyRef", "name", "Secret"),
    (POD, "containers.envFrom.configMapRef", "name", "ConfigMap"),
    (POD, "containers.envFrom.secretRef", "name", "Secret"),
    (POD, "initContainers.env.valueFrom.configMapKeyRef", "name", "ConfigMap"),
    (POD, "initContainers.env.valueFrom.secretKeyRef", "name", "Secret"),
    (POD, "initContainers.envFrom.configMapRef", "name", "ConfigMap"),
    (POD, "initContainers.envFrom.secretRef", "name", "Secret"),
    (POD, "volumes.configMap", "name", "ConfigMap"),
    (POD, "volumes.secret", "secretName", "Secret"),
    (POD, "volumes.projected.sources.configMap", "name", "ConfigMap"),
    (POD, "volumes.projected.sources.secret", "name", "Secret"),
    (POD, "volumes.persistentVolumeClaim", "claimName", "PersistentVolumeClaim"),
    (POD, "imagePullSecrets", "name", "Secret"),
    (POD, "", "serviceAccountName", "ServiceAccount"),
    (POD, "", "priorityClassName", "PriorityClass"),
    ("StatefulSet", "spec", "serviceName", "Service"),
    ("StatefulSet", "spec.volumeClaimTemplates.spec", "storageClassName", "StorageClass"),
    ("PersistentVolume", "spec", "storageClassName", "StorageClass"),
    ("PersistentVolumeClaim", "spec", "storageClassName", "StorageClass"),
    ("PersistentVolumeClaim", "spec", "volumeName", "PersistentVolume"),
    ("ServiceAccount", "imagePullSecrets", "name", "Secret"),
    ("Ingress", "spec.rules.http.paths.backend.service", "name", "Service"),
    ("Ingress", "spec.rules.http.paths.backend", "serviceName", "Service"),
    ("Ingress", "spec.defaultBackend.service", "name", "Service"),
    ("Ingress", "spec.backend", "serviceName", "Service"),
    ("Ingress", "spec.tls", "secretName", "Secret"),
    ("Ingress", "metadata.annotations", "ingress.kubernetes.io/auth-secret", "Secret"),
    ("Ingress", "metadata.annotations", "nginx.ingress.kubernetes.io/auth-secret", "Secret"),
    ("HorizontalPodAutoscaler", "spec.scaleTargetRef", "name", ""),
    ("RoleBinding", "roleRef", "name", ""),
    ("RoleBinding", "subjects", "name", ""),
    ("ClusterRoleBinding", "roleRef", "name", ""),
    ("ClusterRoleBinding", "subjects", "name", ""),
];

pub(super) fn follow_renames(items: &mut [Item]) -> Result<(), String> {
    let mut updated = Vec::new();
    for item in items.iter() {
        let mut value = item.object.0.clone();
        let mut outcome = Ok(());
        for &(referrer, path, key, kind) in REFERENCES {
            let path = match item.object.pod_template() {
                Some(template) if referrer == POD => join_path(&template.at("spec").path, path),
                _ if referrer == item.object.kind() => path.to_owned(),
                _ => continue,
            };
            visit(&mut value, &path, &mut |reference| match find_target(items, item, reference, key, kind) {
                Ok(Some(target)) => {
                    reference[key] = target.name.into();
                    if path == "subjects" && !target.namespace.is_empty() {
                        reference["namespace"] = target.namespace.into();
                    }
                }
                Ok(None) => {}
                Err(reason) => outcome = Err(reason),
            });
        }
        outcome.map_err(|reason| format!("{}: {}: {reason}", item.source.locate(""), item.object.key()))?;
        updated.push(value);
    }
    items.iter_mut().zip(updated).for_each(|(item, value)| item.object.0 = value);
    Ok(())
}

fn find_target(
    items: &[Item],
    referrer: &Item,
    reference: &Value,
    key: &str,
    kind: &str,
) -> Result<Option<ObjectKey>, String> {
    let Some(name) = reference[key].as_str() else { return Ok(None) };
    let kind = if kind.is_empty() { reference["kind"].text() } else { kind };
    let namespace = reference["namespace"].as_str();
    let is_visible = |item: &&Item| {
        let own = namespace_or_default(item.object.namespace());
        let is_in_namespace =
            own == namespace_or_default(referrer.object.namespace()) || Some(own) == namespace;
        (is_in_namespace || !is_namespaced(kind) || !is_namespaced(referrer.object.kind()))
            && namespace.is_none_or(|expected| {
                item.keys().any(|key| namespace_or_default(&key.namespace) == expected)
            })
    };
    let had_name = |item: &&Item| item.former_keys.iter().any(|key| key.name == name && key.kind == kind);
    let mut candidates = Vec::from_iter(items.iter().filter(had_name).filter(is_visible));
    // A base that is included several times yields several candidates. Pick the referrer's own copy by its name
    // prefixes and suffixes.
    let own = &referrer.affixes;
    if candidates.len() > 1 {
        candidates.retain(|item| item.affixes.ends_with(own) || own.ends_with(&item.affixes));
    }
    if candidates.len() > 1 {
        candidates.retain(|item| item.affixes.is_empty() == own.is_empty());
    }
    if candidates.iter().all(|item| item.object.name() == candidates[0].object.name()) {
        Ok(candidates.first().map(|item| item.object.key()))
    } else {
        Err(format!("ambiguous reference: several objects were once named {kind}/{name}"))
    }
}
