//! The settings that change namespaces, names, labels, annotations, replicas and images.

use super::item::{Item, extend, is_namespaced, visit};
use super::loader::Kustomization;
use crate::json::{Json as _, items_mut, object_mut};
use crate::object::Object;
use serde_json::Value;

pub(super) fn set_namespace(item: &mut Item, namespace: &str) {
    match item.object.kind() {
        _ if namespace.is_empty() => return,
        "Namespace" => item.rename("name", namespace),
        kind if is_namespaced(kind) => item.rename("namespace", namespace),
        _ => {}
    }
    for subject in items_mut(&mut item.object.0, "subjects").iter_mut().filter(|it| it["name"] == "default") {
        subject["namespace"] = namespace.into();
    }
}

pub(super) fn add_affixes(item: &mut Item, settings: &Value) {
    let [prefix, suffix] = ["namePrefix", "nameSuffix"].map(|key| settings[key].text().to_owned());
    let name = format!("{prefix}{}{suffix}", item.object.name());
    let has_fixed_name =
        matches!(item.object.kind(), "Namespace" | "CustomResourceDefinition" | "APIService");
    if name != item.object.name() && !has_fixed_name {
        item.rename("name", &name);
        item.affixes.push([prefix, suffix]);
    }
}

pub(super) fn add_metadata(object: &mut Object, settings: &Value) {
    let label_entries = settings["labels"].items().iter();
    let label_entries = label_entries
        .map(|it| (&it["pairs"], it["includeTemplates"].is_true(), it["includeSelectors"].is_true()));
    for (labels, in_templates, in_selectors) in label_entries.chain([(&settings["commonLabels"], true, true)])
    {
        extend(&mut object.0, "metadata.labels", labels);
        if in_templates || in_selectors {
            add_to_templates(object, "labels", labels);
            visit(&mut object.0, "spec.volumeClaimTemplates", &mut |it| {
                extend(it, "metadata.labels", labels)
            });
        }
        if in_selectors {
            add_to_selectors(object, labels);
        }
    }
    extend(&mut object.0, "metadata.annotations", &settings["commonAnnotations"]);
    add_to_templates(object, "annotations", &settings["commonAnnotations"]);
}

pub(super) fn set_replicas(file: &Kustomization, items: &mut [Item]) -> Result<(), String> {
    for entry in file.list("replicas") {
        let is_target = |item: &&mut Item| {
            matches!(
                item.object.kind(),
                "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController"
            ) && item.keys().any(|key| entry["name"] == key.name)
        };
        let mut targets = items.iter_mut().filter(is_target).peekable();
        targets.peek().ok_or_else(|| file.error(&entry, "no Deployment or StatefulSet has this name"))?;
        let count = entry["count"].as_u64().unwrap_or(0);
        targets.for_each(|item| object_mut(&mut item.object.0, "spec")["replicas"] = count.into());
    }
    Ok(())
}

/// Applies an entry of `images` to the containers anywhere in a value.
pub(super) fn set_image(value: &mut Value, entry: &Value) {
    for path in ["containers.image", "initContainers.image"] {
        if value.is_object() {
            visit(value, path, &mut |image| {
                replace_image(image.text(), entry).into_iter().for_each(|new| *image = new.into());
            });
        }
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| set_image(item, entry)),
        Value::Object(fields) => fields.values_mut().for_each(|field| set_image(field, entry)),
        _ => {}
    }
}

fn replace_image(image: &str, entry: &Value) -> Option<String> {
    let is_version = |rest: &&str| rest.is_empty() || rest.starts_with([':', '@']) && !rest.contains('/');
    image.strip_prefix(entry["name"].text()).filter(is_version)?;
    let last = image.rfind('/').unwrap_or(0);
    let (name, version) = image.split_at(image[last..].find([':', '@']).map_or(image.len(), |at| last + at));
    let name = Some(entry["newName"].text()).filter(|new| !new.is_empty()).unwrap_or(name);
    Some(match (entry["newTag"].text(), entry["digest"].text()) {
        ("", "") => format!("{name}{version}"),
        (tag, "") => format!("{name}:{tag}"),
        ("", digest) => format!("{name}@{digest}"),
        (tag, digest) => format!("{name}:{tag}@{digest}"),
    })
}

fn add_to_templates(object: &mut Object, key: &str, entries: &Value) {
    let pod = object.pod_template().map(|template| template.path).filter(|path| !path.is_empty());
    for path in pod.as_deref().into_iter().chain((object.kind() == "CronJob").then_some("spec.jobTemplate")) {
        extend(&mut object.0, &format!("{path}.metadata.{key}"), entries);
    }
}

fn add_to_selectors(object: &mut Object, labels: &Value) {
    let kind = object.kind().to_owned();
    let mut add_if_present = |path: &str| {
        visit(&mut object.0, path, &mut |selector| {
            if selector["matchLabels"].is_object() {
                extend(selector, "matchLabels", labels);
            }
        });
    };
    if matches!(&*kind, "Deployment" | "StatefulSet") {
        add_if_present("spec.template.spec.topologySpreadConstraints.labelSelector");
        for affinity in ["podAffinity", "podAntiAffinity"] {
            for term in [
                "requiredDuringSchedulingIgnoredDuringExecution",
                "preferredDuringSchedulingIgnoredDuringExecution.podAffinityTerm",
            ] {
                add_if_present(&format!("spec.template.spec.affinity.{affinity}.{term}.labelSelector"));
            }
        }
    }
    match &*kind {
        "Job" | "PodDisruptionBudget" => add_if_present("spec.selector"),
        "CronJob" => add_if_present("spec.jobTemplate.spec.selector"),
        "NetworkPolicy" => {
            ["spec.podSelector", "spec.ingress.from.podSelector", "spec.egress.to.podSelector"]
                .into_iter()
                .for_each(add_if_present)
        }
        "Service" | "ReplicationController" => extend(&mut object.0, "spec.selector", labels),
        "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet" => {
            extend(&mut object.0, "spec.selector.matchLabels", labels);
        }
        _ => {}
    }
}
