//! Detects problems in this node's overlay, and suggests fixes. A problem's text stays constant while it lasts, so that
//! it can be replicated.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    decide::path_health::{PathHealth, Sample},
    host::{BlockedTraffic, Firewall, HostState},
    ingress::PortState,
    peer::{Fault, PeerStatus},
    table::{NetworkId, NodeId, Protocol, Table},
};

/// A peer is reported after it has acknowledged nothing for this long: longer than a restart takes.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// How long a restart of the data thread continues to be reported as a problem.
const RESTART_REPORT_PERIOD: Duration = Duration::from_secs(3600);
/// The port used to check whether the firewall blocks egress.
const HTTPS: u16 = 443;

/// A current problem of this node's overlay.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The kind of problem, and what it affects.
    pub kind: ProblemKind,
    /// The symptom and its cause. It does not name this node, and names peers by address.
    pub message: String,
    /// The fix, to be applied on this node unless it says otherwise.
    pub fix: String,
}

/// The subject of a [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum ProblemKind {
    /// A node that shares a network or a published port with this one does not respond.
    PeerUnreachable { peer: NodeId },
    /// The path to a peer keeps losing packets.
    PacketLoss { peer: NodeId },
    /// The path MTU to a peer is smaller than an overlay network's MTU.
    PathMtu { peer: NodeId },
    /// A published port could not be opened.
    PortUnavailable { protocol: Protocol, port: u16, service: String },
    /// The host's firewall blocks a published port for all clients.
    PortBlocked { protocol: Protocol, port: u16, service: String },
    /// A network could not be set up.
    Network { network: NetworkId },
    /// Containers cannot reach anything outside the cluster.
    EgressBlocked,
    /// The data thread has failed within the last hour.
    DataThreadRestarted,
}

impl ProblemKind {
    /// A machine-readable reason code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::PeerUnreachable { .. } => "peer-unreachable",
            Self::PacketLoss { .. } => "packet-loss",
            Self::PathMtu { .. } => "path-mtu",
            Self::PortUnavailable { .. } => "port-unavailable",
            Self::PortBlocked { .. } => "port-blocked",
            Self::Network { .. } => "network",
            Self::EgressBlocked => "egress-blocked",
            Self::DataThreadRestarted => "data-thread-restarted",
        }
    }

    /// The other node, for a problem between two nodes.
    pub fn peer(&self) -> Option<&NodeId> {
        match self {
            Self::PeerUnreachable { peer } | Self::PacketLoss { peer } | Self::PathMtu { peer } => Some(peer),
            _ => None,
        }
    }
}

/// The overlay's state at one moment.
pub(super) struct Observation {
    pub listen: SocketAddr,
    pub table: Arc<Table>,
    pub peers: Vec<PeerStatus>,
    pub ports: BTreeMap<(Protocol, u16), PortState>,
    pub networks: BTreeMap<NetworkId, String>,
    pub host: HostState,
    pub restarts: u64,
}

type PortVerdicts = BTreeMap<(Protocol, u16), Option<BlockedTraffic>>;

/// Turns successive observations into problems.
#[derive(Debug, Default)]
pub(super) struct ProblemMonitor {
    paths: BTreeMap<NodeId, PathHealth>,
    /// Cached port verdicts for one firewall snapshot, because a service can publish thousands of ports.
    verdicts: (Arc<Firewall>, PortVerdicts),
    /// The number of data thread restarts, and when the latest was observed.
    restarts: Option<(u64, Instant)>,
}

impl ProblemMonitor {
    pub fn problems(&mut self, observation: &Observation, now: Instant) -> Vec<Problem> {
        let mut problems = self.path_problems(observation, now);
        let unreachable = observation
            .peers
            .iter()
            .filter(|peer| peer.suspect && peer.unacknowledged_for >= UNREACHABLE_AFTER);
        problems.extend(
            unreachable.map(|peer| unreachable_peer(peer, observation.listen, &observation.host.firewall)),
        );
        if !Arc::ptr_eq(&self.verdicts.0, &observation.host.firewall) {
            self.verdicts = (observation.host.firewall.clone(), PortVerdicts::new());
        }
        problems.extend(port_problems(observation, &mut self.verdicts.1));
        problems.extend(egress_problem(&observation.host));
        problems.extend(observation.networks.iter().map(|(network, error)| Problem {
            kind: ProblemKind::Network { network: *network },
            message: format!("network {network} could not be set up: {error}"),
            fix: "run `rswarm doctor` to check the kernel's features".into(),
        }));
        if observation.restarts > self.restarts.map_or(0, |(count, _)| count) {
            self.restarts = Some((observation.restarts, now));
        }
        if self.restarts.is_some_and(|(_, at)| now.saturating_duration_since(at) < RESTART_REPORT_PERIOD) {
            problems.push(Problem {
                kind: ProblemKind::DataThreadRestarted,
                message: "the overlay's data thread failed and restarted, which reset connections to published ports".into(),
                fix: "report this bug with the daemon's log: `journalctl -u rswarm -g 'data thread'`".into(),
            });
        }
        problems.sort();
        problems
    }

    fn path_problems(&mut self, observation: &Observation, now: Instant) -> Vec<Problem> {
        let mtu = observation.table.networks.iter().map(|network| network.mtu).max().unwrap_or(0);
        let mut before = std::mem::take(&mut self.paths);
        let mut problems = Vec::new();
        for peer in observation.peers.iter().filter(|peer| peer.connected && !peer.suspect) {
            let is_mtu_too_small = peer.packet_max.is_some_and(|max| max < mtu);
            let sample = Sample { sent: peer.packets_sent, lost: peer.packets_lost, is_mtu_too_small };
            let mut path = before.remove(&peer.node).unwrap_or_else(|| PathHealth::new(sample, now));
            path.observe(sample, now);
            if path.is_lossy() {
                problems.push(Problem {
                    kind: ProblemKind::PacketLoss { peer: peer.node.clone() },
                    message: format!("overlay packets to {} keep getting lost", peer.underlay),
                    fix: "measure it with `rswarm network doctor`, and check `ip -s link` on both nodes"
                        .into(),
                });
            }
            if path.has_small_mtu(now) {
                problems.push(Problem {
                    kind: ProblemKind::PathMtu { peer: peer.node.clone() },
                    message: format!("the path to {} does not carry packets of a network's MTU, {mtu} bytes", peer.underlay),
                    fix: "raise the MTU of the links, or create networks with the `--mtu` that `rswarm network doctor` shows".into(),
                });
            }
            self.paths.insert(peer.node.clone(), path);
        }
        problems
    }
}

fn unreachable_peer(peer: &PeerStatus, listen: SocketAddr, firewall: &Firewall) -> Problem {
    let address = peer.underlay;
    let port = listen.port();
    let local = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
    let is_dual_stack = listen.is_ipv6() && local.is_none();
    let (cause, fix) = if !is_dual_stack && listen.is_ipv4() != address.is_ipv4() {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        (
            format!("this node does not listen on {family}"),
            "advertise addresses of a family that all nodes have".into(),
        )
    } else if matches!(peer.error, Some(Fault::Certificate(_))) {
        (
            "a certificate was rejected".into(),
            "compare both nodes' clocks; a node that was removed must join again".into(),
        )
    } else if let Some(blocked) = firewall.blocks_port(Protocol::Udp, port, local, Some(address.ip())) {
        (format!("{} blocks port {port}/udp on this node", blocked.blocked_by), blocked.fix)
    } else {
        let fix = format!(
            "check that its daemon runs, and allow UDP to {address} and back in every firewall and security group"
        );
        ("the node does not respond".into(), fix)
    };
    let message = format!("the overlay cannot reach the node at {address}: {cause}");
    Problem { kind: ProblemKind::PeerUnreachable { peer: peer.node.clone() }, message, fix }
}

fn port_problems(observation: &Observation, verdicts: &mut PortVerdicts) -> impl Iterator<Item = Problem> {
    observation.table.ports.iter().filter_map(|published| {
        let protocol = published.protocol;
        let port = published.port;
        let service = published.service.to_string();
        Some(match observation.ports.get(&(protocol, port))? {
            PortState::Failed(message) => Problem {
                message: message.clone(),
                fix: format!(
                    "find the process with `ss -lnp --{protocol} sport = :{port}` and stop it, or publish another port"
                ),
                kind: ProblemKind::PortUnavailable { protocol, port, service },
            },
            // Skip a port bound to one address: the firewall often has different rules for that interface.
            PortState::Open if published.host_ip.is_some() => return None,
            PortState::Open => {
                let evaluate = || observation.host.firewall.blocks_port(protocol, port, None, None);
 let blocked = verdicts.entry((protocol, port)).or_insert_with(evaluate).clone()?;
                Problem {
                    message: format!("{} blocks port {port}/{protocol} of service {service}", blocked.blocked_by),
                    fix: blocked.fix,
                    kind: ProblemKind::PortBlocked { protocol, port, service },
                }
            }
        })
    })
}

fn egress_problem(host: &HostState) -> Option<Problem> {
    let (cause, fix) = match &host.forwarding_error {
        Some(error) => (error.clone(), "run `rswarm doctor` to check the kernel's features".into()),
        None => {
            let blocked = host.firewall.blocks_egress(Protocol::Tcp, HTTPS, None)?;
            (format!("{} does not forward their packets", blocked.blocked_by), blocked.fix)
        }
    };
    Some(Problem {
        kind: ProblemKind::EgressBlocked,
        message: format!("containers have no egress: {cause}"),
        fix,
    })
}
