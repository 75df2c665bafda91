//! The ingress rules of NetworkPolicies become allow lists.

use super::pods::{self, NamedPods, PodClass};
use super::service::{protocol, target_port, uses_host_network};
use super::{Context, Workload};
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use crate::selector;
use crate::translate::service_name;
use rswarm_control::model::{Allow, DEFAULT_NAMESPACE, Protocol, TaskSelector};
use serde_json::Value;
use std::collections::BTreeSet;

/// The label that every namespace has.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A source in an allow list: a service name or pattern, optionally narrowed to some of its tasks.
type Client = (String, Option<TaskSelector>);

pub(super) fn translate(
    context: &Context<'_>,
    named_pods: &NamedPods,
    workloads: &mut [Workload<'_>],
    diagnostics: &mut Diagnostics,
) {
    let policies = context.objects_of_kind("NetworkPolicy");
    let objects = context.all().chain(context.foreign.iter().copied()).filter(|_| !policies.is_empty());
    let candidates = Vec::from_iter(objects.map(|it| (it, pods::classes(context, named_pods, it))));
    let exposed =
        workloads.iter().map(|it| &it.service.spec.endpoint).filter(|it| it.is_exposed_externally());
    let exposed = BTreeSet::from_iter(exposed.filter_map(|it| Some(it.frontend()?.name().to_owned())));
    for policy in policies {
        check_egress(policy, diagnostics);
        if !has_type(policy, "Ingress") {
            continue;
        }
        let rules = policy.at("spec.ingress").list();
        let rules =
            Vec::from_iter(rules.iter().map(|rule| (rule, clients(context, &candidates, rule, diagnostics))));
        let selector = policy.at("spec.podSelector");
        let is_selected = |class: &PodClass| matches_pod(&selector, &class.pod);
        for workload in workloads.iter_mut().filter(|it| it.pods.iter().any(is_selected)) {
            let key = workload.object.key();
            if uses_host_network(workload) {
                diagnostics
                    .warn(&selector, format!("{key} uses the host network, where policies do not apply"));
                continue;
            }
            let endpoint = &workload.service.spec.endpoint;
            if endpoint.is_exposed_externally() || endpoint.named.iter().any(|it| exposed.contains(it.name()))
            {
                diagnostics.warn(
                    &selector,
                    format!("the published ports and HTTP routes of {key} bypass this policy"),
                );
            }
            let selected = workload.pods.iter_mut().filter(|it| is_selected(it));
            let excessive =
                Vec::from_iter(selected.filter_map(|class| extend_allow_list(class, &rules).err()));
            if let Some(rule) = excessive.first() {
                let max = Allow::LIST_MAX - 1;
                let fix = "select whole namespaces, or omit the ports";
                diagnostics
                    .error(rule, format!("{key} would allow over {max} pairs of client and port; {fix}"));
            }
        }
    }
}

/// Adds a policy's ingress rules to the allow list of a pod class. Fails with the rule that makes the list too long.
fn extend_allow_list<'a, 'b>(
    class: &mut PodClass,
    rules: &[(&'b Field<'a>, BTreeSet<Client>)],
) -> Result<(), &'b Field<'a>> {
    let allow_nobody = Allow { from: Allow::NOBODY.to_owned(), port: None, tasks: None };
    // Fail closed: leave a deny-all list in place on error, because a deletion proceeds despite translation errors.
    let mut allowed =
        BTreeSet::from_iter(std::mem::replace(&mut class.rules.allow, vec![allow_nobody.clone()]));
    allowed.insert(allow_nobody);
    for (rule, clients) in rules {
        let ports = ports(rule, &class.pod);
        let entries = clients.iter().flat_map(|(from, tasks)| {
            ports.iter().map(|port| Allow { from: from.clone(), port: *port, tasks: tasks.clone() })
        });
        allowed.extend(entries.take(Allow::LIST_MAX));
        if allowed.len() > Allow::LIST_MAX {
            return Err(rule);
        }
    }
    class.rules.allow = allowed.into_iter().collect();
    Ok(())
}

/// Whether a policy selects all pods and allows nothing.
pub(crate) fn is_default_deny(policy: &Object) -> bool {
    let spec = &policy.0["spec"];
    has_type(policy, "Ingress") && selects_all(&spec["podSelector"]) && spec["ingress"].items().is_empty()
}

fn has_type(policy: &Object, name: &str) -> bool {
    match policy.0["spec"]["policyTypes"].items() {
        [] => name == "Ingress" || !policy.0["spec"]["egress"].items().is_empty(),
        types => types.iter().any(|it| it == name),
    }
}

fn check_egress(policy: &Object, diagnostics: &mut Diagnostics) {
    let rules = policy.at("spec.egress");
    if has_type(policy, "Egress")
        && !rules.items().iter().any(|rule| rule["ports"].items().is_empty() && allows_all_peers(&rule["to"]))
    {
        diagnostics
            .error(&rules, "egress cannot be restricted; remove these rules, and Egress from `policyTypes`");
    }
}

fn allows_all_peers(peers: &Value) -> bool {
    let is_any = |block: &Value| block["cidr"] == "0.0.0.0/0" && block["except"].items().is_empty();
    peers.items().is_empty() || peers.items().iter().any(|peer| is_any(&peer["ipBlock"]))
}

fn selects_all(selector: &Value) -> bool {
    selector["matchLabels"].entries().next().is_none() && selector["matchExpressions"].items().is_empty()
}

fn matches_pod(selector: &Value, pod: &Value) -> bool {
    selects_all(selector) || selector::matches(selector, &pod["metadata"]["labels"])
}

/// Converts the `from` peers of an ingress rule to allow list sources.
fn clients(
    context: &Context<'_>,
    candidates: &[(&Object, Vec<PodClass>)],
    rule: &Field<'_>,
    diagnostics: &mut Diagnostics,
) -> BTreeSet<Client> {
    for port in
        rule.at("ports").list().iter().filter(|port| port["port"].is_null() || protocol(port).is_none())
    {
        diagnostics.error(port, "allow lists need a TCP or UDP port; give one, or omit `ports` to allow all");
    }
    if allows_all_peers(&rule["from"]) {
        return [(Allow::EVERYONE.to_owned(), None)].into();
    }
    let mut clients = BTreeSet::new();
    for peer in rule.at("from").list() {
        let pods = &peer["podSelector"];
        let scope = &peer["namespaceSelector"];
        if !peer["ipBlock"].is_null() || pods.is_null() && scope.is_null() {
            diagnostics.error(
                &peer,
                "allow lists cannot express `ipBlock`; use `podSelector` or `namespaceSelector`",
            );
        } else if !scope.is_null() && selects_all(scope) && selects_all(pods) {
            clients.insert((Allow::EVERYONE.to_owned(), None));
        } else {
            let is_fixed = selects_all(pods) && scope["matchLabels"][NAME_LABEL].is_string();
            if !scope.is_null() && !is_fixed {
                diagnostics
                    .warn(&peer, "changes in other namespaces take effect when this policy is applied again");
            }
            let namespaces = namespaces(context, scope);
            if selects_all(pods) {
                clients.extend(
                    namespaces.iter().map(|namespace| (format!("{namespace}/{}", Allow::NAMESPACE), None)),
                );
                continue;
            }
            for (object, classes) in candidates.iter().filter(|(it, _)| namespaces.contains(it.namespace())) {
                let name = || format!("{}/{}", object.namespace(), service_name(object.name()));
                let selected = pods::selectors(classes, |pod| matches_pod(pods, pod));
                clients.extend(selected.into_iter().map(|tasks| (name(), tasks)));
            }
        }
    }
    clients
}

/// The namespaces that a selector matches, including one that it names but that does not exist yet.
fn namespaces<'a>(context: &Context<'a>, selector: &'a Value) -> BTreeSet<&'a str> {
    if selector.is_null() {
        return [context.namespace].into();
    }
    let is_selected = |name: &&str| {
        let labels = context.get("Namespace", name).and_then(|it| it.labels().as_object());
        let mut labels = labels.cloned().unwrap_or_default();
        labels.insert(NAME_LABEL.to_owned(), (*name).into());
        selector::matches(selector, &labels.into())
    };
    let stored = context.state.namespaces().map(|it| it.name.as_str());
    let declared = context.objects_of_kind("Namespace").into_iter().map(Object::name);
    let selected_name = selector["matchLabels"][NAME_LABEL].as_str();
    stored
        .chain(declared)
        .chain(selected_name)
        .chain([DEFAULT_NAMESPACE, context.namespace])
        .filter(is_selected)
        .collect()
}

/// The container ports that a rule allows; a `None` entry means all ports. Ranges stop expanding once they would
/// overflow an allow list.
fn ports(rule: &Value, pod: &Value) -> BTreeSet<Option<(u16, Protocol)>> {
    let mut ports = BTreeSet::from_iter(rule["ports"].items().is_empty().then_some(None));
    for port in rule["ports"].items() {
        let Some((first, protocol)) = target_port(port, pod).zip(protocol(port)) else { continue };
        if ports.len() < Allow::LIST_MAX {
            let range = first..=port["endPort"].integer().unwrap_or(first);
            ports.extend(range.take(Allow::LIST_MAX).map(|number| Some((number, protocol))));
        }
    }
    ports
}
