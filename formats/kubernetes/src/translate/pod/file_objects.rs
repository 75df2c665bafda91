//! Each key of a ConfigMap or Secret becomes a config or secret. Pull secrets also become registry credentials.

use super::PodTranslator;
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use crate::translate::context::{Context, FileObject};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rswarm_control::model::{FileObjectKind, FileReference, Labels, RuntimeOptions, qualify};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of secrets, of configs, and of downward API files per container.
pub(super) const FILES_MAX: usize = 256;

/// The name of the rswarm secret or config for one key of a Secret or ConfigMap. Object names have no underscores, so
/// different keys get different names.
pub fn file_object_name(object: &str, key: &str) -> String {
    let name = format!("{object}_{key}");
    if name.len() < 64 && name.ends_with(|c: char| c.is_ascii_alphanumeric()) {
        return name;
    }
    let hash: String = Sha256::digest(&name).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("{name:.47}-{hash}")
}

/// Translates the namespace's ConfigMaps and Secrets to configs, secrets and registry credentials.
pub fn file_objects<'a>(context: &Context<'a>, diagnostics: &mut Diagnostics) -> Vec<FileObject<'a>> {
    let mut file_objects = Vec::new();
    for (source, kind) in [("ConfigMap", FileObjectKind::Config), ("Secret", FileObjectKind::Secret)] {
        for object in context.objects_of_kind(source).into_iter().filter(|it| !is_helm_record(it)) {
            if object.0["type"] == "kubernetes.io/service-account-token" {
                diagnostics.warn(&object.at("type"), "no token is generated; use `rswarm kubeconfig`");
            }
            for (key, value) in ["data", "binaryData"].into_iter().flat_map(|name| object.at(name).map()) {
                let is_text = kind == FileObjectKind::Config && value.path.starts_with("data");
                match if is_text { Ok(value.text().into()) } else { BASE64_STANDARD.decode(value.text()) } {
                    Err(_) => diagnostics.error(&value, "is not valid Base64"),
                    Ok(bytes) if bytes.len() > kind.max_bytes() => {
                        diagnostics
                            .error(&value, format!("exceeds {} bytes; use a volume", kind.max_bytes()));
                    }
                    Ok(bytes) => {
                        file_objects.push(FileObject {
                            object,
                            kind,
                            name: file_object_name(object.name(), key),
                            labels: Labels::new(),
                            bytes,
                        });
                    }
                }
            }
        }
    }
    file_objects.extend(credentials(context, diagnostics).into_values());
    file_objects
}

fn is_helm_record(object: &Object) -> bool {
    object.0["type"] == "helm.sh/release.v1"
}

/// Translates image pull secrets to registry credentials, keyed by host. A namespace can have only one credential per
/// registry.
fn credentials<'a>(context: &Context<'a>, diagnostics: &mut Diagnostics) -> BTreeMap<String, FileObject<'a>> {
    let pods = context.all().filter_map(|it| Some(it.pod_template()?.at("spec")));
    let users = pods.chain(context.objects_of_kind("ServiceAccount").into_iter().map(Object::root));
    let mut names = BTreeSet::new();
    for reference in users.flat_map(|it| it.at("imagePullSecrets").list()) {
        let name = reference.at("name").text();
        if context.get("Secret", name).is_none() {
            diagnostics
                .warn(&reference, format!("Secret/{name} does not exist, so images are pulled without it"));
        }
        names.insert(name);
    }
    let mut credentials = BTreeMap::new();
    let kind = FileObjectKind::Credential;
    for object in names.into_iter().filter_map(|name| context.get("Secret", name)) {
        let data = object.at("data");
        let parse =
            |key: &str| serde_json::from_slice::<Value>(&BASE64_STANDARD.decode(data[key].text()).ok()?).ok();
        let Some(logins) =
            parse(".dockerconfigjson").map(|it| it["auths"].clone()).or_else(|| parse(".dockercfg"))
        else {
            diagnostics.warn(&data, "has no valid .dockerconfigjson, so images are pulled without it");
            continue;
        };
        for (address, login) in logins.entries() {
            let name = registry_host(address).to_owned();
            let bytes = login.to_string().into_bytes();
            if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c)) {
                diagnostics.warn(&data, "a login is not used, because its registry is not HOST or HOST:PORT");
                continue;
            }
            let stored = context.state.file_object_by_name(kind, &qualify(context.namespace, &name));
            let new =
                FileObject { object, kind, name: name.clone(), labels: Labels::new(), bytes: bytes.clone() };
            if stored.is_some_and(|it| it.declaration.is_none())
                || credentials.entry(name.clone()).or_insert(new).bytes != bytes
            {
                diagnostics.warn(
                    &data,
                    format!("the namespace already has a login for {name}, which is used instead"),
                );
            }
        }
    }
    credentials
}

fn registry_host(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.split('/').next().unwrap_or_default() {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

/// The keys of a ConfigMap or Secret.
pub(super) fn keys(object: &Object) -> impl Iterator<Item = &str> {
    ["data", "binaryData"].into_iter().flat_map(|name| object.0[name].entries()).map(|(key, _)| key.as_str())
}

impl<'a> PodTranslator<'a> {
    /// The ConfigMap or Secret that `reference` names.
    pub(super) fn find_source(&mut self, kind: &str, reference: &Field<'_>) -> Option<&'a Object> {
        let name = reference["secretName"].as_str().unwrap_or(reference["name"].text());
        let found = self.context.get(kind, name);
        if found.is_some_and(is_helm_record) {
            self.diagnostics.error(reference, "pods cannot read Helm's release records");
            return None;
        }
        if found.is_none() && (kind, name) == ("ConfigMap", "kube-root-ca.crt") {
            self.diagnostics.warn(reference, "pods cannot use the Kubernetes API, so they do not get its CA");
        } else if found.is_none() && !reference["optional"].is_true() {
            self.diagnostics.missing(
                reference,
                format!("{kind}/{name} does not exist; create it, or set `optional: true`"),
            );
        }
        found
    }

    pub(super) fn has_key(&mut self, source: &Object, key: &str, reference: &Field<'_>) -> bool {
        let exists = ["data", "binaryData"].into_iter().any(|name| source.0[name].get(key).is_some());
        if !exists && !reference["optional"].is_true() {
            self.diagnostics.missing(
                reference,
                format!("{} has no key {key}; add it, or set `optional: true`", source.key()),
            );
        }
        exists
    }

    /// Exposes a ConfigMap or Secret key as the file or environment variable that `file` describes. Returns `None` if
    /// the container has reached `FILES_MAX`.
    pub(super) fn add_file_object(
        &mut self,
        source: &Object,
        key: &str,
        file: FileReference,
        options: &mut RuntimeOptions,
    ) -> Option<()> {
        let files = if source.kind() == "Secret" { &mut options.secrets } else { &mut options.configs };
        if files.len() == FILES_MAX {
            let message =
                format!("a container can use at most {FILES_MAX} {} keys; select fewer", source.kind());
            self.diagnostics.error(&self.spec, message);
            return None;
        }
        files.push(FileReference { name: file_object_name(source.name(), key), ..file });
        Some(())
    }
}
