//! Network policy: decides which services may connect to which, by the rules of a network and of the services
//! on it.
//!
//! By default, tasks accept connections from all tasks on their network. If the network is isolated or their
//! service has an allow list, they accept only connections that match an entry. Replies need no permission,
//! and published ports are open to all clients.

use crate::ids::NetworkId;
use crate::model::{Allow, Network, PortMode, Protocol, Service};

/// Whether tasks accept only connections that their service's allow list permits.
pub fn denies_by_default(is_isolated: bool, allow: &[Allow]) -> bool {
    is_isolated || !allow.is_empty()
}

/// Whether network policy allows a connection on one network, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyDecision {
    /// The connection is allowed, because the network is not isolated and the service has no allow list.
    Open,
    /// This allow list entry permits the connection.
    Allowed(Allow),
    /// The network is isolated or the service has an allow list, and no entry permits the connection.
    Denied {
        /// Whether the network is isolated.
        isolated: bool,
    },
}

impl PolicyDecision {
    /// Whether the connection is permitted.
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Self::Denied { .. })
    }
}

/// Whether tasks of the service named `from` may connect to a port of the tasks of `to` on a network.
pub fn evaluate_policy(
    network: &Network,
    from: &str,
    to: &Service,
    port: u16,
    protocol: Protocol,
) -> PolicyDecision {
    let allow = &to.spec.endpoint.allow;
    if !denies_by_default(network.isolated, allow) {
        return PolicyDecision::Open;
    }
    let entry = allow.iter().find(|entry| entry.allows_client(from) && entry.allows_port(port, protocol));
    entry.map_or(PolicyDecision::Denied { isolated: network.isolated }, |entry| {
        PolicyDecision::Allowed(entry.clone())
    })
}

/// The paths over which one service may reach another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reachability {
    /// The networks that both services are attached to, in the client's name resolution order. The target service's
    /// name resolves to its address on the first network.
    pub networks: Vec<(NetworkId, PolicyDecision)>,
    /// The published node ports at which any client can reach the other service.
    pub published_ports: Vec<(u16, PortMode)>,
}

impl Reachability {
    /// Whether the service can be reached by its name.
    pub fn is_allowed(&self) -> bool {
        self.networks.first().is_some_and(|(_, verdict)| verdict.is_allowed())
    }
}

/// The paths from one service to a port of another. `network` looks up networks by id.
pub fn compute_reachability<'a>(
    from: &Service,
    to: &Service,
    port: u16,
    protocol: Protocol,
    network: impl Fn(NetworkId) -> Option<&'a Network>,
) -> Reachability {
    let common = from.spec.task.networks.iter().filter(|id| to.spec.task.networks.contains(id));
    let verdicts = common
        .filter_map(|id| network(*id))
        .map(|network| (network.id, evaluate_policy(network, from.workload_name(), to, port, protocol)));
    let published = to.endpoint.ports.iter().filter(|p| p.target == port && p.protocol == protocol);
    Reachability {
        networks: verdicts.collect(),
        published_ports: published.map(|p| (p.published, p.mode)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{NetworkSpec, Request};
    use crate::testing::{Testbed, port, spec};
    use std::collections::BTreeMap;

    #[test]
    fn a_decision_about_a_connection_names_its_rule() {
        let mut testbed = Testbed::new();
        testbed.upgrade();
        for (name, isolated) in [("open", false), ("shut", true)] {
            testbed
                .submit(&Request::CreateNetwork(NetworkSpec { isolated, ..NetworkSpec::new(name) }))
                .expect("free");
        }
        let mut service = |name: &str, networks: &[&str], allow: &[&str]| {
            let mut spec = spec(name, 1);
            spec.endpoint.allow = allow.iter().map(|text| text.parse().expect("an entry")).collect();
            spec.endpoint.ports.push(port(None, 80, PortMode::Ingress));
            let networks = networks.iter().map(ToString::to_string).collect();
            testbed.submit(&Request::CreateService { spec, networks }).expect("it may");
        };
        service("web", &["open", "shut"], &[]);
        service("mute", &["shut"], &[]);
        service("free", &["open"], &[]);
        service("db", &["open", "shut"], &["web:5432", "mute", "later:53/udp"]);
        service("far", &["default"], &[]);

        let networks: BTreeMap<NetworkId, String> =
            testbed.state.networks().map(|network| (network.id, network.name.clone())).collect();
        let report = |from: &str, to: &str, port, protocol| {
            let find = |name: &str| testbed.state.service_by_name(name).expect("it is there").clone();
            let paths = compute_reachability(&find(from), &find(to), port, protocol, |id| {
                testbed.state.network(id).map(|n| &**n)
            });
            let descriptions: Vec<String> = paths
                .networks
                .iter()
                .map(|(id, verdict)| {
                    let verdict = match verdict {
                        PolicyDecision::Open => "open".to_owned(),
                        PolicyDecision::Allowed(entry) => format!("allows {entry}"),
                        PolicyDecision::Denied { isolated: true } => "isolated".to_owned(),
                        PolicyDecision::Denied { isolated: false } => "not listed".to_owned(),
                    };
                    format!("{}: {verdict}", networks[id])
                })
                .collect();
            (paths.is_allowed(), descriptions.join(", "), paths.published_ports.len())
        };
        use Protocol::{Tcp, Udp};
        let table = [
            ("web", "db", 5432, Tcp, true, "open: allows web:5432/tcp, shut: allows web:5432/tcp", 0),
            ("web", "db", 80, Tcp, false, "open: not listed, shut: isolated", 1),
            ("web", "db", 5432, Udp, false, "open: not listed, shut: isolated", 0),
            ("mute", "db", 1, Udp, true, "shut: allows mute", 0),
            ("db", "web", 80, Tcp, true, "open: open, shut: isolated", 1),
            ("db", "mute", 80, Tcp, false, "shut: isolated", 1),
            ("free", "web", 80, Tcp, true, "open: open", 1),
            ("free", "db", 5432, Tcp, false, "open: not listed", 0),
            ("web", "web", 80, Tcp, true, "open: open, shut: isolated", 1),
            ("mute", "mute", 80, Tcp, false, "shut: isolated", 1),
            ("db", "db", 5432, Tcp, false, "open: not listed, shut: isolated", 0),
            ("far", "db", 5432, Tcp, false, "", 0),
        ];
        for (from, to, port, protocol, yes, descriptions, published) in table {
            let expected = (yes, descriptions.to_owned(), published);
            assert_eq!(report(from, to, port, protocol), expected, "{from} to {to}:{port}/{protocol}");
        }
    }
}
