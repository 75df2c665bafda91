//! Services that use host networking (`--network host`). Their containers have no address, DNS name or published
//! port in the cluster, so options about these are rejected.

use crate::ids::ServiceId;
use crate::model::{HOST_NETWORK, PortMode, ServiceSpec, local_name, namespace_of};
use crate::rejection::Rejection;
use crate::state::State;

/// Checks that a service on the host network uses no features of overlay networks.
pub(crate) fn check(spec: &ServiceSpec) -> Result<(), Rejection> {
    let task = &spec.task;
    let endpoint = &spec.endpoint;
    if !task.uses_host_network() {
        return Ok(());
    }
    let mut settings = task.containers.iter().flat_map(|container| container.options.sysctls.keys());
    let reason = if !task.networks.is_empty() {
        "containers on the host network cannot join other networks; omit one of them, or remove it with --network-rm".to_owned()
    } else if let Some(port) = endpoint.ports.iter().find(|port| port.mode == PortMode::Ingress) {
        format!(
            "port {} cannot be published because the container listens directly on the node; remove --publish",
            port.target
        )
    } else if !endpoint.allow.is_empty() {
        "access to the host network is controlled only by the node's firewall; remove --allow-from".to_owned()
    } else if !endpoint.http.is_empty() {
        "HTTP routes require an overlay network; remove --http".to_owned()
    } else if !endpoint.named.is_empty() {
        "named endpoints require an overlay network; remove --endpoint".to_owned()
    } else if endpoint.client_affinity {
        "clients connect directly to a node, without load balancing; remove --client-affinity".to_owned()
    } else if let Some(name) = settings.find(|name| name.starts_with("net.")) {
        format!("sysctl {name} would affect the whole node; remove it, or set it on the node")
    } else {
        return Ok(());
    };
    Err(Rejection::Invalid(format!("network host: {reason}")))
}

/// A warning about published ports that the cluster does not serve. As in Docker Swarm, they are accepted if
/// their mode is `host`.
pub fn unserved_ports_warning(state: &State, service: ServiceId) -> Option<String> {
    let spec = &state.service(service)?.spec;
    if !spec.task.uses_host_network() || spec.endpoint.ports.is_empty() {
        return None;
    }
    Some(format!(
        "--publish only prevents two tasks of {} from sharing a node: on the host network, the container listens \
         directly on the node",
        spec.name
    ))
}

/// Rejects a new network named `host` while a service of its namespace uses the host network, or can return to it with
/// a rollback. The next update of that service would move it to the new network.
pub(crate) fn check_not_shadowed(state: &State, name: &str) -> Result<(), Rejection> {
    if local_name(name) != HOST_NETWORK {
        return Ok(());
    }
    let mut specs = state.services().flat_map(|service| {
        let earlier = service.previous.iter().map(|revision| &revision.spec);
        [&service.spec, service.desired_spec()].into_iter().chain(earlier)
    });
    match specs.find(|spec| spec.task.uses_host_network() && namespace_of(&spec.name) == namespace_of(name)) {
        Some(spec) => Err(Rejection::FailedPrecondition(format!(
            "the name `host` refers to the host network, which a revision of service {} uses; choose another name",
            spec.name
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{DeclaredService, DeclaredSet, Joined, NetworkSpec, Request};
    use crate::dispatch::assignment;
    use crate::dispatch::endpoints;
    use crate::model::{Mode, Observed, Service};
    use crate::testing::{Testbed, port, spec, with_task};
    use std::sync::Arc;

    fn testbed() -> Testbed {
        let mut testbed = Testbed::new();
        testbed.node("n1", 4_000);
        testbed.node("n2", 4_000);
        testbed.upgrade();
        testbed
    }

    fn create(spec: ServiceSpec, networks: &[&str]) -> Request {
        Request::CreateService { spec, networks: networks.iter().map(ToString::to_string).collect() }
    }

    fn named(testbed: &Testbed, name: &str) -> Arc<Service> {
        testbed.state.service_by_name(name).expect("it was made").clone()
    }

    #[test]
    fn host_network_tasks_run_without_addresses() {
        let mut testbed = testbed();
        let mut agent = spec("agent", 1);
        agent.mode = Mode::Global;
        agent.endpoint.ports.push(port(Some(9100), 9100, PortMode::Host));
        assert_eq!(testbed.message(&create(agent, &["host"])), "done");
        let shadow = Request::CreateNetwork(NetworkSpec::new("host"));
        assert!(testbed.message(&shadow).contains("choose another name"));
        let agent = named(&testbed, "agent");
        assert!(agent.spec.task.uses_host_network() && agent.spec.task.networks.is_empty());
        assert!(agent.endpoint.vips.is_empty());
        assert!(
            unserved_ports_warning(&testbed.state, agent.id).expect("a port").contains("from sharing a node")
        );
        testbed.settle();
        let tasks = testbed.tasks(agent.id);
        assert_eq!(tasks.len(), 2, "one on each node that takes tasks");
        for task in tasks {
            assert_eq!((task.observed, task.addresses.len()), (Observed::Running, 0));
            let node = task.node.expect("it runs");
            assert_eq!(assignment::for_node(&testbed.state, node).networks.len(), 0);
            assert!(
                endpoints::table_for_node(&testbed.state, node).ports.is_empty(),
                "the port is left to the program"
            );
        }
    }

    #[test]
    fn options_that_need_a_network_of_the_cluster_are_rejected() {
        let mut testbed = testbed();
        let mut rejected = |networks: &[&str], change: fn(&mut ServiceSpec), why: &str| {
            let mut spec = spec("agent", 1);
            change(&mut spec);
            let message = testbed.message(&create(spec, networks));
            assert!(message.starts_with("Invalid: network host: ") && message.contains(why), "{message}");
        };
        rejected(&["host", "default"], |_| {}, "cannot join other networks");
        rejected(&["host"], |spec| spec.endpoint.ports.push(port(None, 80, PortMode::Ingress)), "port 80");
        rejected(
            &["host"],
            |spec| spec.endpoint.allow.push("web".parse().expect("an entry")),
            "remove --allow-from",
        );
        rejected(&["host"], |spec| spec.endpoint.client_affinity = true, "--client-affinity");
        let setting = |spec: &mut ServiceSpec| {
            let task = Arc::make_mut(&mut spec.task);
            task.containers[0].options.sysctls.insert("net.core.somaxconn".into(), "9".into());
        };
        rejected(&["host"], setting, "net.core.somaxconn would affect the whole node");
    }

    #[test]
    fn a_network_of_the_cluster_may_be_called_host() {
        let mut testbed = testbed();
        testbed.submit(&Request::CreateNetwork(NetworkSpec::new("host"))).expect("a free name");
        assert_eq!(testbed.message(&create(spec("web", 1), &["host"])), "done");
        let web = named(&testbed, "web");
        assert!(!web.spec.task.uses_host_network());
        assert_eq!(web.spec.task.networks.len(), 1);
    }

    #[test]
    fn a_service_moves_between_host_and_overlay_networks() {
        let mut testbed = testbed();
        testbed.submit(&create(spec("web", 1), &[])).expect("a free name");
        let mut update = |is_on_host: bool| {
            let before = named(&testbed, "web");
            let spec = with_task(before.spec.clone(), |task| {
                task.networks.clear();
                task.set_host_network(is_on_host);
            });
            let service = "web".to_owned();
            let networks = Vec::new();
            let request = Request::UpdateService { service, version: None, spec, networks };
            assert_eq!(testbed.message(&request), "done");
            let now = named(&testbed, "web");
            assert!(now.spec_version > before.spec_version, "its tasks are replaced");
            (now.spec.task.networks.len(), now.endpoint.vips.len())
        };
        assert_eq!(update(true), (0, 0));
        assert_eq!(update(false), (1, 1), "it joins the default network again");
    }

    #[test]
    fn a_set_can_declare_the_host_network() {
        let mut testbed = testbed();
        let mut apply = |network: Option<&str>, fields: &[&str]| {
            let join =
                |name: &str| Joined { network: name.into(), aliases: Default::default(), address: None };
            let service = DeclaredService {
                spec: spec("agent", 1),
                fields: fields.iter().map(ToString::to_string).collect(),
                networks: network.map(join).into_iter().collect(),
            };
            let set = DeclaredSet {
                owner: "shop".into(),
                origin: "compose.yaml".into(),
                networks: Vec::new(),
                services: vec![service],
                file_objects: Vec::new(),
                prune: true,
                ..Default::default()
            };
            assert_eq!(testbed.message(&Request::ApplySet(set)), "done");
            let task = &named(&testbed, "agent").spec.task;
            (task.uses_host_network(), task.networks.len())
        };
        assert_eq!(apply(Some("host"), &["networks"]), (true, 0));
        assert_eq!(apply(Some("host"), &["networks", "profile"]), (true, 0));
        assert_eq!(apply(Some("default"), &["networks"]), (false, 1));
        assert_eq!(apply(Some("host"), &["networks"]), (true, 0));
    }
}
