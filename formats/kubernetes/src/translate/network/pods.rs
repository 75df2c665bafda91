//! Divides a workload's pods into the classes that selectors can tell apart: by the template that they run, and by
//! their ordinal if a selector names it. Services and policies are evaluated for each class, and classes that differ
//! from the rest of the workload become [subsets](TaskSubset) of its service.

use super::{Context, Workload};
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::names::revision_hash;
use crate::object::{Field, Object};
use crate::translate::labels::{
    self, COMPLETION_INDEX, JOB_NAME, LEGACY_JOB_NAME, OPAQUE_LABELS, POD_INDEX, POD_NAME,
};
use crate::translate::service_name;
use rswarm_control::model::{SlotSelector, TaskSelector, TaskSubset, qualify};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of pods that one selector expression can list by name or index.
const VALUES_MAX: usize = 64;

/// A group of pods with the same labels and ports. A workload's classes are ordered by template, current template last.
/// Each template's final class covers all ordinals that no selector names.
pub(crate) struct PodClass {
    template: u64,
    pub(super) ordinal: Option<u32>,
    /// The labels and the container ports, in the form of a pod.
    pub(super) pod: Value,
    /// The allow list, named endpoints and target ports that apply to these pods.
    pub(super) rules: TaskSubset,
}

/// The individual StatefulSet pods that a namespace's selectors pick by name or ordinal.
#[derive(Default)]
pub(super) struct NamedPods {
    by_workload: BTreeMap<String, BTreeSet<u32>>,
    ordinals: BTreeSet<u32>,
}

impl NamedPods {
    /// Reads the selectors of Services and policies, and rejects those that cannot be enforced.
    pub(super) fn new(context: &Context<'_>, diagnostics: &mut Diagnostics) -> Self {
        let mut named_pods = Self::default();
        let mut labels =
            Vec::from_iter(context.objects_of_kind("Service").into_iter().map(|it| it.at("spec.selector")));
        for policy in context.objects_of_kind("NetworkPolicy") {
            let peers = policy.at("spec.ingress").list().into_iter().flat_map(|rule| rule.at("from").list());
            for selector in peers.map(|peer| peer.at("podSelector")).chain([policy.at("spec.podSelector")]) {
                labels.push(selector.at("matchLabels"));
                for expression in selector.at("matchExpressions").list() {
                    named_pods.add(
                        context,
                        &expression,
                        expression["key"].text(),
                        expression["values"].items(),
                        diagnostics,
                    );
                }
            }
        }
        for (key, field) in labels.iter().flat_map(|it| it.map()) {
            named_pods.add(context, &field, key, std::slice::from_ref(field.value), diagnostics);
        }
        named_pods
    }

    fn add(
        &mut self,
        context: &Context<'_>,
        field: &Field<'_>,
        key: &str,
        values: &[Value],
        diagnostics: &mut Diagnostics,
    ) {
        check_manual_labels(context, field, key, diagnostics);
        let texts = || values.iter().map(Json::text);
        match key {
            POD_NAME | POD_INDEX if values.len() > VALUES_MAX => {
                diagnostics.error(field, format!("at most {VALUES_MAX} pods can be named; use a label of their template"))
            }
            POD_INDEX => self.ordinals.extend(texts().filter_map(|it| it.parse::<u32>().ok())),
            POD_NAME => {
                for (workload, ordinal) in texts().filter_map(|it| it.rsplit_once('-')) {
                    self.by_workload.entry(workload.to_owned()).or_default().extend(ordinal.parse::<u32>());
                }
            }
            JOB_NAME | LEGACY_JOB_NAME if texts().any(|name| is_cron_run(context, name)) => {
                diagnostics.error(field, "a single run of a CronJob cannot be selected; use a label of its pod template")
            }
            COMPLETION_INDEX => {
                diagnostics.error(field, "pods cannot be selected by their completion index; use their hostnames, with a `subdomain`")
            }
            _ if OPAQUE_LABELS.contains(&key) && !values.is_empty() => {
                diagnostics.error(field, format!("pods cannot be selected by the value of `{key}`; use `{JOB_NAME}` or a label of their template"))
            }
            _ => {}
        }
    }
}

/// Selectors see only the labels of templates and controllers, so none may use a label that was changed on a pod.
pub(super) fn check_manual_labels(
    context: &Context<'_>,
    selector: &Field<'_>,
    key: &str,
    diagnostics: &mut Diagnostics,
) {
    for pod in context.objects_of_kind(crate::stored::POD_METADATA) {
        if pod.0["changes"]["labels"].get(key).is_some() {
            let message = format!(
                "{} selects by the label {key}, which therefore cannot differ for pod {}; use a label of the pod template",
                selector.object.key(),
                pod.name()
            );
            diagnostics.error(&pod.root(), message);
        }
    }
}

/// Groups an object's pods into the classes that selectors can tell apart; empty if it is not a workload.
pub(super) fn classes(context: &Context<'_>, named_pods: &NamedPods, object: &Object) -> Vec<PodClass> {
    let Some(current) = object.pod_template() else { return Vec::new() };
    let kind = object.kind();
    let name = object.name();
    let hash = revision_hash(context.state, &current);
    let earlier = earlier_templates(context, object, &hash);
    let workload_pods = named_pods.by_workload.get(name).into_iter().flatten();
    let ordinals = BTreeSet::from_iter(
        workload_pods.chain(&named_pods.ordinals).filter(|_| kind == "StatefulSet").copied(),
    );
    let mut classes = Vec::new();
    for (hash, template) in earlier.iter().map(|(hash, it)| (hash, it)).chain([(&hash, current.value)]) {
        let containers =
            ["containers", "initContainers"].into_iter().flat_map(|key| template["spec"][key].items());
        let ports = Vec::from_iter(containers.flat_map(|it| it["ports"].items()));
        for ordinal in ordinals.iter().copied().map(Some).chain([None]) {
            let labels = labels::selectable_labels(kind, name, template, hash, ordinal);
            classes.push(PodClass {
                template: u64::from_str_radix(hash, 16).unwrap_or_default(),
                ordinal,
                pod: json!({"metadata": {"labels": labels}, "spec": {"containers": [{"ports": ports}]}}),
                rules: TaskSubset::default(),
            });
        }
    }
    classes
}

/// Builds task selectors that cover the pod classes that `matches` accepts. Returns a single `None` if it accepts all
/// of them.
pub(super) fn selectors(classes: &[PodClass], matches: impl Fn(&Value) -> bool) -> Vec<Option<TaskSelector>> {
    let slots = |classes: &[PodClass]| {
        let includes_rest = matches(&classes.last()?.pod);
        let exceptions =
            classes.iter().filter(|it| it.ordinal.is_some() && matches(&it.pod) != includes_rest);
        let exceptions = BTreeSet::from_iter(exceptions.filter_map(|it| it.ordinal));
        match (includes_rest, exceptions.is_empty()) {
            (true, true) => Some(SlotSelector::All),
            (true, false) => Some(SlotSelector::NotIn(exceptions)),
            (false, true) => None,
            (false, false) => Some(SlotSelector::In(exceptions)),
        }
    };
    let template_slots = Vec::from_iter(by_template(classes).map(|it| (it[0].template, slots(it))));
    let is_uniform = template_slots.windows(2).all(|pair| pair[0].1 == pair[1].1);
    let selector = |(template, slots): (u64, Option<SlotSelector>)| {
        let selector = TaskSelector { template: Some(template).filter(|_| !is_uniform), slots: slots? };
        Some(Some(selector).filter(|it| *it != TaskSelector::default()))
    };
    template_slots.into_iter().take(if is_uniform { 1 } else { usize::MAX }).filter_map(selector).collect()
}

/// Sets the service's allow list from the workload's current pod template, and adds task subsets for pods whose network
/// rules differ.
pub(super) fn finish(workload: &mut Workload<'_>) {
    let classes = std::mem::take(&mut workload.pods);
    let endpoint = &mut workload.service.spec.endpoint;
    let templates = Vec::from_iter(by_template(&classes));
    let Some((current, earlier)) = templates.split_last() else { return };
    endpoint.allow = catch_all_rules(current).allow.clone();
    let is_like_current =
        |classes: &[PodClass]| classes.iter().zip(*current).all(|(a, b)| a.rules == b.rules);
    for classes in earlier.iter().filter(|it| !is_like_current(it)) {
        endpoint.subsets.extend(subsets(classes, Some(classes[0].template)));
    }
    endpoint.subsets.extend(subsets(current, None));
    let implied = TaskSubset {
        tasks: TaskSelector::default(),
        allow: endpoint.allow.clone(),
        named: endpoint.named.clone(),
        port_targets: endpoint.ports.iter().map(|it| it.target).collect(),
        route_targets: endpoint.http.iter().map(|it| it.port).collect(),
    };
    endpoint.subsets.pop_if(|last| *last == implied);
}

fn by_template(classes: &[PodClass]) -> impl Iterator<Item = &[PodClass]> {
    classes.split_inclusive(|it| it.ordinal.is_none())
}

fn catch_all_rules(template: &[PodClass]) -> &TaskSubset {
    &template[template.len() - 1].rules
}

/// Converts one template's pod classes to task subsets: one per group of ordinals with equal rules, then a catch-all.
fn subsets(classes: &[PodClass], template: Option<u64>) -> Vec<TaskSubset> {
    let mut groups: Vec<(&TaskSubset, BTreeSet<u32>)> = Vec::new();
    for class in classes.iter().filter(|it| it.rules != *catch_all_rules(classes)) {
        match groups.iter_mut().find(|(rules, _)| **rules == class.rules) {
            Some((_, ordinals)) => ordinals.extend(class.ordinal),
            None => groups.push((&class.rules, class.ordinal.into_iter().collect())),
        }
    }
    let groups = groups.into_iter().map(|(rules, ordinals)| (rules, SlotSelector::In(ordinals)));
    let subsets = groups.chain([(catch_all_rules(classes), SlotSelector::All)]);
    subsets
        .map(|(rules, slots)| TaskSubset { tasks: TaskSelector { template, slots }, ..rules.clone() })
        .collect()
}

/// The workload's previous pod templates, with their hashes, that running pods or their replacements can still use.
fn earlier_templates(context: &Context<'_>, object: &Object, current: &str) -> Vec<(String, Value)> {
    let state = context.state;
    let service = state.service_by_name(&qualify(object.namespace(), &service_name(object.name())));
    let manifest = state.manifest(object.namespace(), object.kind(), object.name());
    let Some((service, manifest)) =
        service.zip(manifest).filter(|_| !["Pod", "Job"].contains(&object.kind()))
    else {
        return Vec::new();
    };
    let in_use = state.templates_in_use(service);
    let earlier = manifest.revisions.iter().filter(|it| it.hash != current && in_use.contains(&it.hash));
    earlier.filter_map(|it| Some((it.hash.clone(), it.json.parse().ok()?))).collect()
}

/// Whether `name` looks like a run of a CronJob: the CronJob's name followed by a timestamp.
fn is_cron_run(context: &Context<'_>, name: &str) -> bool {
    let is_run_of = |job: &&Object| {
        let suffix = name.strip_prefix(&service_name(job.name())).and_then(|it| it.strip_prefix('-'));
        suffix.is_some_and(|it| it.len() >= 8 && it.chars().all(|c| c.is_ascii_digit() || c == '-'))
    };
    context.get("Job", name).is_none() && context.objects_of_kind("CronJob").iter().any(is_run_of)
}
