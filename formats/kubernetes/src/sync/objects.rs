//! Selects the objects of a directory that a sync deploys.

use super::order::{Hook, Stage, is_hook};
use crate::json::{Json as _, object_mut, remove};
use crate::object::Object;
use crate::resource::Resource;
use crate::stored;
use rswarm_control::admission::Rejection;
use rswarm_control::leader::sync::{Manifests, SourceObject};
use rswarm_control::model::namespace_of;
use rswarm_control::state::State;
use rswarm_formats::terminal::escape;

const SYNC_OPTIONS: &str = "argocd.argoproj.io/sync-options";

/// Checks the objects of a stack's files, and returns them with warnings about those that are left out.
pub fn declare(
    state: &State,
    stack: &str,
    sources: Vec<SourceObject>,
) -> Result<(Manifests, Vec<String>), Rejection> {
    let mut manifests = Manifests::default();
    let mut warnings = Vec::new();
    for SourceObject { json, location } in sources {
        let mut object = Object(json.parse().unwrap_or_default());
        name_generated_hook(&mut object);
        let reference = object.key().to_string();
        let describe = |text: &str| escape(&format!("{location}: {reference}: {text}"));

        match admit(state, namespace_of(stack), &object) {
            Verdict::Deploy => {}
            Verdict::Exists => continue,
            Verdict::Skip(reason) => {
                warnings.push(describe(&reason));
                continue;
            }
            Verdict::Reject(reason) => return Err(Rejection::Invalid(describe(&reason))),
        }
        if let Some(first) = manifests.objects.get(&reference) {
            return Err(Rejection::Invalid(describe(&format!(
                "it is already defined in {}",
                first.location
            ))));
        }
        manifests.objects.insert(reference, SourceObject { json: object.0.to_string(), location });
    }
    if manifests.objects.is_empty() {
        return Err(Rejection::Invalid("the directory has no object that a sync deploys".into()));
    }

    let texts: Vec<_> = manifests.objects.values().map(|source| source.json.as_str()).collect();
    manifests.digest = stored::hash(&texts.concat());
    let protected = state.manifests_of(stack).filter(|manifest| forbids_pruning(&stored::parse(manifest)));
    manifests.protected = protected.map(|manifest| manifest.reference()).collect();
    Ok((manifests, warnings))
}

enum Verdict {
    Deploy,
    /// The object is the sync's namespace, as it is.
    Exists,
    Skip(String),
    Reject(String),
}

fn admit(state: &State, namespace: &str, object: &Object) -> Verdict {
    if let Err(reason) = Stage::of(object) {
        return Verdict::Reject(reason.to_string());
    }
    if Hook::of(object) == Ok(Some(Hook::Unused)) {
        return Verdict::Skip("skipped, because a sync runs only PreSync, Sync and PostSync hooks".into());
    }
    if object.kind() == "Namespace" && object.name() == namespace && has_labels_of(state, object) {
        return Verdict::Exists;
    }
    if Resource::for_kind(object.kind()).is_some_and(|resource| !resource.is_namespaced) {
        return Verdict::Reject(format!(
            "a sync deploys only within its namespace, {namespace}; have a cluster admin run `rswarm apply` for this \
             object, and remove it from the directory"
        ));
    }
    match object.namespace() {
        other if other.is_empty() || other == namespace => Verdict::Deploy,
        other => Verdict::Reject(format!(
            "it is in namespace {other}, but the sync deploys to {namespace}; add the sync with `--namespace {other}`"
        )),
    }
}

/// Whether a namespace already has the labels that an object asks for. Policies depend on them.
fn has_labels_of(state: &State, namespace: &Object) -> bool {
    let stored = state.manifest("", "Namespace", namespace.name()).map(|manifest| stored::parse(manifest));
    let stored = stored.unwrap_or_default();
    let mut labels = namespace.labels().entries().filter(|(key, _)| *key != "kubernetes.io/metadata.name");
    labels.all(|(key, value)| stored.labels()[key] == *value)
}

/// Argo CD gives a hook with `generateName` a new name for each run. Here, each run replaces the last one.
fn name_generated_hook(object: &mut Object) {
    let prefix = object.at("metadata.generateName").text().trim_end_matches(['-', '.']).to_owned();
    if object.name().is_empty() && !prefix.is_empty() && is_hook(object) {
        let metadata = object_mut(&mut object.0, "metadata");
        remove(metadata, "generateName");
        metadata["name"] = prefix.into();
    }
}

fn forbids_pruning(object: &Object) -> bool {
    let mut options = object.annotation(SYNC_OPTIONS).into_iter().flat_map(|list| list.split(','));
    options.any(|option| matches!(option.trim(), "Prune=false" | "Prune=confirm"))
}
