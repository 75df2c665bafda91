//! Orders the output of `helm template` by its hooks.

use crate::Warning;
use rswarm_kubernetes::manifest::Document;
use rswarm_kubernetes::object::Object;
use std::collections::BTreeSet;

const HOOK_ANNOTATION: &str = "helm.sh/hook";

/// The stages of applying a Helm chart, in order. Hooks are sorted by weight, then by name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage<'a> {
    Prerequisites,
    Before(i64, &'a str),
    Main,
    After(i64, &'a str),
}

/// Removes the Helm test, delete and rollback hooks, and returns a user-facing note for each.
pub fn remove_unused_hooks(documents: &mut Vec<Document>) -> Vec<Warning> {
    let is_unused = |document: &mut Document| {
        document
            .object
            .annotation(HOOK_ANNOTATION)
            .is_some_and(|it| !it.contains("-install") && !it.contains("-upgrade"))
    };
    let note = |Document { object, .. }| Warning::HookSkipped {
        object: object.key(),
        events: object.annotation(HOOK_ANNOTATION).unwrap_or("").to_owned(),
    };
    documents.extract_if(.., is_unused).map(note).collect()
}

/// Whether the object is a hook that runs to completion.
pub fn is_job(object: &Object) -> bool {
    object.annotation(HOOK_ANNOTATION).is_some() && matches!(object.kind(), "Job" | "Pod")
}

/// Splits a Helm chart into successive apply requests. Each includes the objects of the earlier requests, so that the
/// last one can prune.
pub fn steps<'a>(objects: &[&'a Object], is_upgrade: bool) -> Vec<Vec<&'a Object>> {
    let staged =
        Vec::from_iter(objects.iter().filter_map(|object| Some((stage(object, is_upgrade)?, *object))));
    let stages = staged.iter().map(|(stage, _)| *stage).filter(|stage| *stage != Stage::Prerequisites);
    let up_to = |last| staged.iter().filter(|(stage, _)| *stage <= last).map(|(_, object)| *object).collect();
    BTreeSet::from_iter(stages.chain([Stage::Main])).into_iter().map(up_to).collect()
}

fn stage(object: &Object, is_upgrade: bool) -> Option<Stage<'_>> {
    let events = if is_upgrade { ["pre-upgrade", "post-upgrade"] } else { ["pre-install", "post-install"] };
    let [is_before, is_after] =
        events.map(|event| object.annotation(HOOK_ANNOTATION).is_some_and(|it| it.contains(event)));
    let weight = object.annotation("helm.sh/hook-weight").and_then(|it| it.parse().ok()).unwrap_or(0);
    match is_job(object) {
        true if is_before => Some(Stage::Before(weight, object.name())),
        true => is_after.then_some(Stage::After(weight, object.name())),
        false if is_before || object.kind() == "Namespace" => Some(Stage::Prerequisites),
        false => Some(Stage::Main),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn hooks_run_by_event_and_weight() {
        let objects = [
            ("Deployment", "web", None, "0"),
            ("Secret", "key", Some("pre-install"), "0"),
            ("Job", "migrate", Some("pre-install, pre-upgrade"), "10"),
            ("Job", "save", Some("pre-upgrade"), "9"),
            ("Pod", "seed", Some("post-install"), "0"),
        ]
        .map(|(kind, name, hook, weight)| {
            let annotations = json!({HOOK_ANNOTATION: hook, "helm.sh/hook-weight": weight});
            Object(json!({"kind": kind, "metadata": {"name": name, "annotations": annotations}}))
        });
        let names = |step: Vec<&Object>| Vec::from_iter(step.into_iter().map(Object::name)).join(" ");
        let listed =
            |is_upgrade| Vec::from_iter(steps(&objects.each_ref(), is_upgrade).into_iter().map(names));
        assert_eq!(listed(false), ["key migrate", "web key migrate", "web key migrate seed"]);
        assert_eq!(listed(true), ["save", "migrate save", "web key migrate save"]);
    }
}
