//! Service names and aliases in the cluster's DNS, which is case-insensitive.
//!
//! A spec cannot claim a name that resolves to another service on the same network. Names that a service already has
//! are not rejected, because they may predate this rule. Each namespace has its own names, even on a shared network.

use super::Rejection;
use super::validate::invalid;
use crate::ids::{NetworkId, NodeId};
use crate::level;
use crate::model::{EndpointKind, ServiceSpec, local_name, same_namespace};
use crate::state::State;
use crate::util::spelling::sanitize_for_display;

/// Maximum length of a DNS label, in bytes (RFC 1035, 2.3.4).
const LABEL_MAX: usize = 63;

/// Maximum number of named endpoints of a service.
const ENDPOINTS_MAX: usize = 16;
/// Maximum total number of ports that a service's named endpoints map. Each port adds a load balancing rule on every
/// node of the network.
const MAPPED_PORTS_MAX: usize = 64;

/// A name by which containers find a service on one network.
#[derive(Clone, Copy, PartialEq)]
struct DiscoveryName<'a> {
    text: &'a str,
    is_alias: bool,
}

/// Checks that the DNS names that `spec` adds to the previous spec, `before`, are valid and do not conflict with other
/// services.
pub(super) fn check_dns_names(
    state: &State,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    check_label_lengths(spec, before)?;
    check_named_endpoints(spec)?;
    check_fixed_addresses(state, spec)?;
    let had_name = |network: NetworkId, name: DiscoveryName<'_>| {
        before.is_some_and(|before| discovery_names(before, network).any(|existing| existing == name))
    };
    let claimed_names =
        spec.task.networks.iter().flat_map(|id| discovery_names(spec, *id).map(move |name| (*id, name)));
    let claimed_names: Vec<(NetworkId, DiscoveryName<'_>)> =
        claimed_names.filter(|(network, name)| !had_name(*network, *name)).collect();
    for (network, name) in &claimed_names {
        if name.is_alias && is_task_name(name.text, local_name(&spec.name)) {
            return Err(name_conflict_error(
                state,
                *network,
                *name,
                &spec.name,
                "that form is reserved for its tasks",
            ));
        }
    }
    if claimed_names.is_empty() {
        return Ok(());
    }
    // This runs for every service, so rule out most of them cheaply: without aliases, only equal names conflict.
    let has_aliases =
        |spec: &ServiceSpec| !spec.endpoint.aliases.is_empty() || !spec.endpoint.named.is_empty();
    let may_conflict = |other: &ServiceSpec| {
        has_aliases(spec) || has_aliases(other) || other.name.eq_ignore_ascii_case(&spec.name)
    };
    for other in state.services().filter(|other| {
        may_conflict(&other.spec)
            && other.spec.name != spec.name
            && same_namespace(&other.spec.name, &spec.name)
    }) {
        for (network, name) in &claimed_names {
            if let Some(reason) =
                discovery_names(&other.spec, *network).find_map(|held| conflict_reason(*name, held))
            {
                return Err(name_conflict_error(state, *network, *name, &other.spec.name, reason));
            }
        }
    }
    Ok(())
}

/// An older node could not read a table with such a name, even if it is down now.
fn check_fixed_addresses(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    let mut endpoints = spec.endpoint.named.iter();
    let Some(endpoint) = endpoints.find(|endpoint| matches!(endpoint.kind(), EndpointKind::Addresses(_)))
    else {
        return Ok(());
    };
    match state.nodes().find(|node| level::reported_by_node(&node.description) < level::POD_RUNTIME) {
        Some(node) => Err(Rejection::FailedPrecondition(format!(
            "the name {} has fixed addresses, which node {} is too old for; upgrade or remove that node",
            endpoint.name(),
            node.hostname
        ))),
        None => Ok(()),
    }
}

const SRV_RECORDS_MAX: usize = 256;

fn check_endpoint_pools(spec: &ServiceSpec) -> Result<(), Rejection> {
    let named_endpoints = &spec.endpoint.named;
    for endpoint in named_endpoints.iter().filter(|it| it.role().is_some()) {
        let reason = if matches!(endpoint.kind(), EndpointKind::Cname(_)) {
            "a CNAME cannot be a frontend or a backend"
        } else if matches!(endpoint.kind(), EndpointKind::Addresses(_)) {
            "a name with fixed addresses cannot be a frontend or a backend"
        } else if spec.strategy.is_some_and(|it| it.canary.is_some()) {
            "a pool balances across all tasks, so its services cannot have a canary"
        } else if spec.endpoint.frontend().is_none() {
            continue;
        } else if named_endpoints.len() > 1 || spec.mode.replicas() != Some(0) {
            "a frontend needs its own service, with 0 replicas and no other endpoint"
        } else if !spec.endpoint.allow.is_empty() {
            "a frontend cannot have an allow list; give one to each backend"
        } else if endpoint.ports().into_iter().flatten().any(|((port, _), target)| port != target) {
            "a frontend cannot map ports; map them on its backends"
        } else {
            continue;
        };
        return invalid(format!("endpoint {}: {reason}", endpoint.name()));
    }
    Ok(())
}

fn check_named_endpoints(spec: &ServiceSpec) -> Result<(), Rejection> {
    let named_endpoints = &spec.endpoint.named;
    if named_endpoints.len() > ENDPOINTS_MAX {
        return invalid(format!("endpoint: too many named endpoints (maximum {ENDPOINTS_MAX})"));
    }
    if named_endpoints.iter().filter_map(|it| it.ports()).flatten().count() > MAPPED_PORTS_MAX {
        return invalid(format!("endpoint: too many mapped ports (maximum {MAPPED_PORTS_MAX} per service)"));
    }
    check_endpoint_pools(spec)?;
    let subsets = spec.endpoint.subsets.iter().map(|it| &it.named);
    for endpoints in subsets.chain([named_endpoints]) {
        if endpoints.iter().flat_map(|it| it.srv()).count() > SRV_RECORDS_MAX {
            return invalid(format!(
                "endpoint: too many SRV records (maximum {SRV_RECORDS_MAX} per service)"
            ));
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    match named_endpoints.iter().map(|it| it.name()).find(|name| !seen.insert(*name)) {
        Some(name) => invalid(format!(
            "endpoint {name} is defined twice; list its ports together: {name}=80:8080,443:8443"
        )),
        None => Ok(()),
    }
}

/// Returns a service's DNS names on a network. Named endpoints count as aliases, which services can share, even if an
/// endpoint has the service's own name.
fn discovery_names(spec: &ServiceSpec, network: NetworkId) -> impl Iterator<Item = DiscoveryName<'_>> {
    let joins = spec.task.networks.contains(&network);
    let service_name = joins.then_some(DiscoveryName { text: local_name(&spec.name), is_alias: false });
    let aliases = spec.endpoint.aliases.get(&network).into_iter().flatten();
    let endpoint_names = spec.endpoint.named.iter().filter(move |_| joins).map(|it| it.name());
    let shared =
        aliases.map(String::as_str).chain(endpoint_names).map(|text| DiscoveryName { text, is_alias: true });
    service_name
        .filter(|service_name| spec.endpoint.find_named(service_name.text).is_none())
        .into_iter()
        .chain(shared)
}

/// Why a service cannot claim `name` while another service has `existing`; `None` if it can. Services can share aliases.
fn conflict_reason(name: DiscoveryName<'_>, existing: DiscoveryName<'_>) -> Option<&'static str> {
    let is_same_name = name.text.eq_ignore_ascii_case(existing.text);
    match (name.is_alias, existing.is_alias) {
        (false, false) => is_same_name.then_some("DNS names are case-insensitive"),
        (true, false) if is_task_name(name.text, existing.text) => {
            Some("that form is reserved for its tasks")
        }
        (true, false) => is_same_name.then_some("it is the service's name"),
        (false, true) => {
            (is_same_name || is_task_name(existing.text, name.text)).then_some("it is an alias there")
        }
        (true, true) => None,
    }
}

/// Whether `alias` is a task name of the service: `tasks.web`, `web.2` or `2.web`.
fn is_task_name(alias: &str, service: &str) -> bool {
    let is_slot = |text: &str| text.parse::<u32>().is_ok() || text.parse::<NodeId>().is_ok();
    alias.split_once('.').is_some_and(|(first, last)| {
        last.eq_ignore_ascii_case(service) && (first.eq_ignore_ascii_case("tasks") || is_slot(first))
            || first.eq_ignore_ascii_case(service) && is_slot(last)
    })
}

fn name_conflict_error(
    state: &State,
    network: NetworkId,
    name: DiscoveryName<'_>,
    holder: &str,
    why: &str,
) -> Rejection {
    let network = state.network(network).map_or_else(|| network.to_string(), |network| network.name.clone());
    Rejection::AlreadyExists(format!(
        "the name `{}` resolves to service {holder} on network {network}, because {why}; choose another name or \
        network",
        name.text
    ))
}

/// Checks the label lengths of the names that containers look up, because resolvers reject longer ones.
fn check_label_lengths(spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), Rejection> {
    let is_long = |name: &&String| name.split('.').any(|label| label.len() > LABEL_MAX);
    let had_name =
        |name: &&String| before.is_some_and(|before| dns_names(before).any(|existing| existing == *name));
    match dns_names(spec).filter(is_long).find(|name| !had_name(name)) {
        None => Ok(()),
        Some(name) => invalid(format!(
            "`{}`: a DNS label must not exceed {LABEL_MAX} characters",
            sanitize_for_display(name)
        )),
    }
}

/// Hostnames and domains of a spec's containers, except templates, which each node expands.
fn dns_names(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    spec.task.containers.iter().flat_map(|container| {
        let profile = &container.options;
        let hosts = profile.hosts.iter().map(|(name, _)| name);
        let hostname = container.hostname.iter().filter(|name| !name.contains("{{"));
        hostname.chain(hosts).chain(&profile.dns.search).chain([&profile.domainname])
    })
}

#[cfg(test)]
mod tests {
    use super::super::{NetworkSpec, Request, admit};
    use crate::model::ServiceSpec;
    use crate::state::Change;
    use crate::testing::{Testbed, spec, with_task};
    use expect_test::{Expect, expect};
    use std::collections::BTreeSet;

    /// A cluster with the networks `default` and `back`, where services may have aliases.
    fn testbed() -> Testbed {
        let mut testbed = Testbed::new();
        testbed.upgrade();
        testbed.submit(&Request::CreateNetwork(NetworkSpec::new("back"))).expect("a free name");
        testbed
    }

    /// A service on one network, with aliases there.
    fn on(testbed: &Testbed, network: &str, name: &str, aliases: &[&str]) -> ServiceSpec {
        let id = testbed.state.network_by_name(network).expect("it exists").id;
        let mut spec = with_task(spec(name, 1), |task| task.networks.push(id));
        if !aliases.is_empty() {
            let aliases: BTreeSet<String> = aliases.iter().map(ToString::to_string).collect();
            spec.endpoint.aliases.insert(id, aliases);
        }
        spec
    }

    fn create(spec: ServiceSpec) -> Request {
        Request::CreateService { spec, networks: vec![] }
    }

    #[rustfmt::skip]
    #[test]
    fn a_name_resolves_to_one_service_per_network() {
        let mut testbed = testbed();
        testbed.submit(&create(on(&testbed, "back", "Web", &["shop", "old.example.org"]))).expect("the first");
        let report = |network: &str, name: &str, aliases: &[&str], expected: Expect| {
            let state = &testbed.state;
            let now = testbed.now;
            let request = create(on(&testbed, network, name, aliases));
            expected.assert_eq(&admit(state, &request, now).map_or_else(|rejected| rejected.to_string(), |_| "done".into()));
        };
        report("back", "web", &[], expect!["the name `web` resolves to service Web on network back, because DNS names are case-insensitive; choose another name or network"]);
        report("back", "Shop", &[], expect!["the name `Shop` resolves to service Web on network back, because it is an alias there; choose another name or network"]);
        report("back", "api", &["web"], expect!["the name `web` resolves to service Web on network back, because it is the service's name; choose another name or network"]);
        report("back", "api", &["tasks.web"], expect!["the name `tasks.web` resolves to service Web on network back, because that form is reserved for its tasks; choose another name or network"]);
        report("back", "api", &["web.2"], expect!["the name `web.2` resolves to service Web on network back, because that form is reserved for its tasks; choose another name or network"]);
        report("back", "api", &["1.api"], expect!["the name `1.api` resolves to service api on network back, because that form is reserved for its tasks; choose another name or network"]);
        report("back", "api", &["api", "shop", "web.example.org", "tasks.shop"], expect!["done"]);
        report("default", "web", &["shop"], expect!["done"]);
    }

    #[test]
    fn a_service_keeps_names_that_it_has_already() {
        let mut testbed = testbed();
        testbed.submit(&create(on(&testbed, "back", "Web", &[]))).expect("the first");
        // An earlier version admitted this service.
        let request = create(on(&testbed, "back", "other", &[]));
        let (mut changes, _) = admit(&testbed.state, &request, testbed.now).expect("a free name");
        let Some(Change::CreateService(service)) = changes.first_mut() else { panic!("it makes a service") };
        service.spec.name = "web".into();
        testbed.commit(changes).expect("no concurrent changes");
        let mut spec = testbed.state.service_by_name("web").expect("it was made").spec.clone();
        let update = |spec: &ServiceSpec, networks: &[&str]| Request::UpdateService {
            service: "web".into(),
            version: None,
            spec: spec.clone(),
            networks: networks.iter().map(ToString::to_string).collect(),
        };
        spec.labels.insert("tier".into(), "front".into());
        assert_eq!(testbed.message(&update(&spec, &[])), "done");
        assert_eq!(testbed.message(&Request::ScaleService { service: "web".into(), replicas: 3 }), "done");
        let spec = testbed.state.service_by_name("web").expect("it is there").spec.clone();
        assert_eq!(testbed.message(&update(&spec, &["default"])), "done");
        testbed.submit(&create(on(&testbed, "default", "API", &[]))).expect("a free name");
        let mut spec = testbed.state.service_by_name("web").expect("it is there").spec.clone();
        let default = testbed.state.network_by_name("default").expect("it exists").id;
        spec.endpoint.aliases.insert(default, ["api".to_owned()].into());
        assert!(
            testbed.message(&update(&spec, &[])).contains("`api` resolves to service API on network default")
        );
    }

    #[test]
    fn a_hostname_fits_into_dns() {
        let mut testbed = testbed();
        let hostname = |length: usize| {
            create(with_task(spec("web", 1), |task| task.containers[0].hostname = Some("x".repeat(length))))
        };
        assert!(testbed.message(&hostname(64)).contains("must not exceed 63 characters"));
        assert_eq!(testbed.message(&hostname(63)), "done");
    }
}
