//! The labels that Kubernetes' controllers add to pods.

use crate::json::{Json, object_mut};
use crate::names::template_hash;
use crate::object::Field;
use crate::selector;
use serde_json::Value;

pub(crate) const JOB_NAME: &str = "batch.kubernetes.io/job-name";
pub(crate) const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
pub(super) const LEGACY_JOB_NAME: &str = "job-name";
pub(super) const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
pub(super) const POD_INDEX: &str = "apps.kubernetes.io/pod-index";
const TEMPLATE_HASH: &str = "pod-template-hash";
const REVISION_HASH: &str = "controller-revision-hash";

/// Controller-added labels whose values are unknown here, so selectors can only test whether they exist.
pub(super) const OPAQUE_LABELS: [&str; 3] =
    ["controller-uid", "batch.kubernetes.io/controller-uid", "pod-template-generation"];
/// A placeholder for an unknown label value. It is not a valid label value, so it equals no real one.
const UNKNOWN: &str = "?";

/// The labels that the controller of a workload adds to the pod with this template hash and ordinal.
pub(crate) fn controller_labels(
    kind: &str,
    name: &str,
    hash: &str,
    ordinal: &str,
) -> Vec<(&'static str, String)> {
    match kind {
        "Deployment" => vec![(TEMPLATE_HASH, hash.to_owned())],
        "StatefulSet" => vec![
            (POD_INDEX, ordinal.to_owned()),
            (REVISION_HASH, if hash.is_empty() { name.to_owned() } else { format!("{name}-{hash}") }),
            (POD_NAME, format!("{name}-{ordinal}")),
        ],
        "DaemonSet" => vec![(REVISION_HASH, hash.to_owned())],
        "Job" => vec![(JOB_NAME, name.to_owned()), (LEGACY_JOB_NAME, name.to_owned())],
        _ => Vec::new(),
    }
}

/// The labels that selectors see on a pod. With `ordinal` unset, they represent every pod that no selector picks
/// individually.
pub(super) fn selectable_labels(
    kind: &str,
    name: &str,
    template: &Value,
    hash: &str,
    ordinal: Option<u32>,
) -> Value {
    let mut metadata = serde_json::json!({"labels": template["metadata"]["labels"]});
    let labels = object_mut(&mut metadata, "labels");
    let (kind, name) = if kind == "CronJob" { ("Job", UNKNOWN) } else { (kind, name) };
    for (key, value) in
        controller_labels(kind, name, hash, &ordinal.map_or(UNKNOWN.into(), |it| it.to_string()))
    {
        labels[key] = value.into();
    }
    let opaque = match kind {
        "Job" => &OPAQUE_LABELS[..2],
        "DaemonSet" => &OPAQUE_LABELS[2..],
        _ => &[],
    };
    opaque.iter().for_each(|key| labels[*key] = UNKNOWN.into());
    labels.take()
}

/// Whether a `LabelSelector` matches all pods of a workload's current template.
pub(super) fn matches_template(selector: &Value, template: &Field<'_>) -> bool {
    let is_added = |key: &str| {
        [JOB_NAME, LEGACY_JOB_NAME, POD_NAME, POD_INDEX, TEMPLATE_HASH, REVISION_HASH].contains(&key)
            || OPAQUE_LABELS.contains(&key)
    };
    let keys = selector["matchExpressions"].items().iter().map(|it| it["key"].text());
    if !keys.chain(selector["matchLabels"].entries().map(|(key, _)| key.as_str())).any(is_added) {
        return selector::matches(selector, &template["metadata"]["labels"]);
    }
    let owner = template.object;
    selector::matches(
        selector,
        &selectable_labels(owner.kind(), owner.name(), template, &template_hash(template), None),
    )
}
