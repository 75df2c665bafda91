//! Node selectors, affinities, tolerations and priorities.

use super::context::{Context, Workload};
use super::labels::matches_template;
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::names::service_name;
use crate::object::Field;
use crate::support::{Support, applied, stored, warned, whole};
use rswarm_control::model::{
    Affinity, AffinityRule, Constraint, ConstraintKey, ConstraintOp, PRIORITY_CRITICAL, PRIORITY_DEFAULT,
    PRIORITY_MAX, Placement, PlacementPreference, SkewLimit, Toleration,
};
use std::sync::Arc;

pub(super) const FIELDS: &[Support] = &[
    applied("PodSpec", "nodeName nodeSelector affinity tolerations topologySpreadConstraints"),
    applied("PodSpec", "schedulerName priority priorityClassName preemptionPolicy"),
    whole("Affinity", "nodeAffinity"),
    applied("Affinity", "podAffinity podAntiAffinity"),
    applied("PodAffinity", REQUIRED),
    applied("PodAffinity", PREFERRED),
    applied("PodAntiAffinity", REQUIRED),
    applied("PodAntiAffinity", PREFERRED),
    applied("WeightedPodAffinityTerm", "weight podAffinityTerm"),
    applied("PodAffinityTerm", "labelSelector topologyKey namespaces"),
    applied("Toleration", "key operator value effect"),
    warned("Toleration", "tolerationSeconds", "the taint is tolerated without a time limit"),
    applied("TopologySpreadConstraint", "topologyKey whenUnsatisfiable maxSkew labelSelector"),
    warned(
        "TopologySpreadConstraint",
        "matchLabelKeys nodeAffinityPolicy nodeTaintsPolicy",
        "all of the workload's pods are spread over its eligible nodes",
    ),
    applied("PriorityClass", "value globalDefault preemptionPolicy"),
    stored("PriorityClass", "description"),
];

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn translate(context: &Context<'_>, workload: &mut Workload<'_>, diagnostics: &mut Diagnostics) {
    let pod = workload.template.at("spec");
    if pod["schedulerName"] != "default-scheduler" {
        diagnostics.warn(&pod.at("schedulerName"), "the built-in scheduler places all pods");
    }
    let placement = &mut Arc::make_mut(&mut workload.service.spec.task).placement;
    let node_name = pod.at("nodeName").present().map(|name| ("kubernetes.io/hostname", name));
    for (label, value) in pod.at("nodeSelector").map().into_iter().chain(node_name) {
        match constraint(label, "In", vec![value.text().to_owned()]) {
            Ok(constraint) => placement.constraints.push(constraint),
            Err(reason) => diagnostics.error(&value, reason),
        }
    }
    node_affinity(&pod.at("affinity.nodeAffinity"), placement, diagnostics);
    for (name, rule) in [("podAffinity", AffinityRule::Together), ("podAntiAffinity", AffinityRule::Apart)] {
        placement.affinities.extend(pod_affinity(context, &pod.at("affinity").at(name), rule, diagnostics));
    }
    placement.tolerations.extend(pod["tolerations"].items().iter().map(|toleration| Toleration {
        key: toleration["key"].as_str().map(str::to_owned),
        value: (toleration["operator"] != "Exists").then(|| toleration["value"].text().to_owned()),
        effect: toleration["effect"].text().parse().ok(),
    }));
    for spread in pod.at("topologySpreadConstraints").list() {
        placement.preferences.extend(topology_key(&spread).map(PlacementPreference::Spread));
        if spread["whenUnsatisfiable"] == "DoNotSchedule" {
            placement.skew_limits.extend(skew_limit(context, &workload.template, &spread, diagnostics));
        }
    }
    let (priority, preempts) = priority(context, &pod, diagnostics);
    let scheduling = workload.service.spec.scheduling.get_or_insert_default();
    scheduling.priority = priority;
    scheduling.preempts = preempts;
}

fn skew_limit(
    context: &Context<'_>,
    template: &Field<'_>,
    spread: &Field<'_>,
    diagnostics: &mut Diagnostics,
) -> Option<SkewLimit> {
    let selector = spread.at("labelSelector");
    let workload = template.object;
    let selects = |it: &Field<'_>| !selector.is_null() && matches_template(&selector, it);
    if workload.kind() == "DaemonSet" {
        diagnostics.warn(spread, "has no effect: a DaemonSet has one pod on each eligible node");
        return None;
    }
    if !selects(template) {
        diagnostics.warn(&selector, "does not match the workload's own pods, so `maxSkew` limits nothing");
        return None;
    }
    let mut other_templates =
        context.all().filter(|it| it.name() != workload.name()).filter_map(|it| it.pod_template());
    if let Some(other) = other_templates.find(selects) {
        diagnostics
            .warn(&selector, format!("also matches {}, whose pods are not counted", other.object.key()));
    }
    let max_skew = spread["maxSkew"].integer().unwrap_or(0);
    if max_skew == 0 {
        diagnostics.error(&spread.at("maxSkew"), "must be at least 1");
    }
    Some(SkewLimit { topology_key: node_property(spread["topologyKey"].text()).to_string(), max_skew })
}

fn node_property(label: &str) -> ConstraintKey {
    match label.strip_prefix("beta.").unwrap_or(label) {
        "kubernetes.io/hostname" | "metadata.name" => ConstraintKey::Hostname,
        "kubernetes.io/os" => ConstraintKey::PlatformOs,
        "kubernetes.io/arch" => ConstraintKey::PlatformArch,
        "node-role.kubernetes.io/control-plane" | "node-role.kubernetes.io/master" => ConstraintKey::Role,
        _ => ConstraintKey::Label(label.to_owned()),
    }
}

/// The node property that a term's `topologyKey` refers to; `None` for the hostname, where each node is its own
/// topology domain.
fn topology_key(term: &Field<'_>) -> Option<ConstraintKey> {
    Some(node_property(term["topologyKey"].text())).filter(|key| *key != ConstraintKey::Hostname)
}

fn constraint(label: &str, operator: &str, values: Vec<String>) -> Result<Constraint, &'static str> {
    let op = if matches!(operator, "In" | "Exists") { ConstraintOp::Equal } else { ConstraintOp::NotEqual };
    let is_plain = |text: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
    };
    let has_values = is_plain(label) && !values.is_empty() && values.iter().all(|value| is_plain(value));
    match node_property(label) {
        ConstraintKey::Role => {
            Ok(Constraint { key: ConstraintKey::Role, op, values: vec!["manager".into()] })
        }
        key if operator.ends_with("In") && has_values => Ok(Constraint { key, op, values }),
        _ => Err(
            "rswarm selects nodes by the values of their labels; use In or NotIn with values that are not empty",
        ),
    }
}

pub(super) fn term_constraints(term: &Field<'_>) -> Result<Vec<Constraint>, &'static str> {
    let expressions = term["matchExpressions"].items().iter().chain(term["matchFields"].items());
    expressions
        .map(|it| constraint(it["key"].text(), it["operator"].text(), it["values"].strings()))
        .collect()
}

/// Combines two constraint lists with a logical OR. Fails unless they differ at most in the values of one `In`
/// constraint.
pub(super) fn union_constraints(
    mut one: Vec<Constraint>,
    other: Vec<Constraint>,
) -> Result<Vec<Constraint>, &'static str> {
    let is_same_length = one.len() == other.len();
    let mut differences: Vec<_> = one.iter_mut().zip(other).filter(|(one, other)| **one != *other).collect();
    match &mut differences[..] {
        [] if is_same_length => {}
        [(one, other)]
            if is_same_length && one.key == other.key && [one.op, other.op] == [ConstraintOp::Equal; 2] =>
        {
            one.values.append(&mut other.values);
        }
        _ => {
            return Err(
                "alternative terms must differ only in the values of one label; give the nodes a common label",
            );
        }
    }
    Ok(one)
}

fn node_affinity(affinity: &Field<'_>, placement: &mut Placement, diagnostics: &mut Diagnostics) {
    let terms = affinity.at(REQUIRED).at("nodeSelectorTerms");
    match terms.list().iter().map(term_constraints).reduce(|one, other| union_constraints(one?, other?)) {
        Some(Ok(constraints)) if constraints.is_empty() => {
            diagnostics.error(&terms, "an empty term matches no node")
        }
        Some(Ok(constraints)) => placement.constraints.extend(constraints),
        Some(Err(reason)) => diagnostics.error(&terms, reason),
        None => {}
    }
    for term in affinity.at(PREFERRED).list() {
        let constraints = term_constraints(&term.at("preference")).unwrap_or_else(|reason| {
            diagnostics.warn(&term, format!("has no effect: {reason}"));
            Vec::new()
        });
        let weight = (term["weight"].integer().unwrap_or(1_i32) / constraints.len().max(1) as i32).max(1);
        placement
            .preferences
            .extend(constraints.into_iter().map(|when| PlacementPreference::Weighted { when, weight }));
    }
}

fn pod_affinity(
    context: &Context<'_>,
    rules: &Field<'_>,
    rule: AffinityRule,
    diagnostics: &mut Diagnostics,
) -> Vec<Affinity> {
    let required = rules.at(REQUIRED).list().into_iter().map(|term| (term, None));
    let preferred = rules.at(PREFERRED).list().into_iter();
    let preferred = preferred.map(|it| (it.at("podAffinityTerm"), Some(it["weight"].integer().unwrap_or(1))));
    let mut affinities = Vec::new();
    for (term, weight) in required.chain(preferred) {
        if term["namespaces"].items().iter().any(|name| name != context.namespace) {
            let field = term.at("namespaces");
            let reason = "affinities apply only within a namespace";
            if weight.is_none() {
                diagnostics.error(&field, reason)
            } else {
                diagnostics.warn(&field, reason)
            }
        }
        let templates = context.all().filter_map(|object| object.pod_template());
        let selected: Vec<_> = templates.filter(|it| matches_template(&term["labelSelector"], it)).collect();
        match (rule, weight, selected.len()) {
            (AffinityRule::Together, None, 0) => diagnostics.missing(&term, "no workload has these labels"),
            (AffinityRule::Together, None, 2..) => {
                diagnostics.error(&term, "selects several workloads; select only one")
            }
            _ => {}
        }
        let services = selected.iter().map(|template| service_name(template.object.name()));
        affinities.extend(services.map(|service| Affinity {
            service,
            rule,
            topology_key: topology_key(&term),
            weight,
        }));
    }
    affinities
}

/// Returns a pod's scheduling priority, and whether the pod may preempt others. Kubernetes priorities go up to a
/// billion, so they are mapped logarithmically.
fn priority(context: &Context<'_>, pod: &Field<'_>, diagnostics: &mut Diagnostics) -> (u32, bool) {
    let name = pod.at("priorityClassName");
    let class = match name.text() {
        "system-node-critical" | "system-cluster-critical" => return (PRIORITY_MAX, true),
        "" => context
            .objects_of_kind("PriorityClass")
            .into_iter()
            .find(|class| class.0["globalDefault"].is_true()),
        name => context.get("PriorityClass", name),
    };
    if class.is_none() && !name.is_null() {
        diagnostics.warn(&name, "there is no such PriorityClass, so the default priority applies");
    }
    let value = class.map_or(&pod["priority"], |class| &class.0["value"]).as_f64().unwrap_or(0.0);
    let offset = value.abs().ln_1p() * if value < 0.0 { -4.0 } else { 38.0 };
    let never_preempts =
        pod["preemptionPolicy"] == "Never" || class.is_some_and(|it| it.0["preemptionPolicy"] == "Never");
    (((f64::from(PRIORITY_DEFAULT) + offset) as u32).min(PRIORITY_CRITICAL), !never_preempts)
}
