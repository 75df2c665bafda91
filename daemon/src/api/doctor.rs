//! Checks overlay connectivity between nodes: the leader queries each node and reports the problems.

use super::control::Control;
use super::fan_out;
use futures_util::future::join_all;
use rswarm_base::clock;
use rswarm_base::rpc::dial::Dialer;
use rswarm_control::model::legacy;
use rswarm_control::model::{Node, NodeStatus};
use rswarm_netoverlay::peer::SUSPECT_AFTER;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Status;

/// Clock skew above this many milliseconds is reported, because certificates and events depend on the clock.
const CLOCK_SKEW_MAX_MS: u64 = 2000;
/// Packet loss above this rate is reported, in parts per thousand.
const LOSS_PER_MILLE: u64 = 5;
/// The minimum number of lost packets that counts as a problem: a check sends only about a hundred, and a busy machine
/// can drop one.
const LOST_PACKETS_MIN: u64 = 3;

/// A node and its response to the leader.
struct NodeResult {
    node: Arc<Node>,
    /// The node's response, with the leader's time when it arrived.
    result: Result<(pb::PeersResponse, u64), String>,
}

impl Control {
    /// Queries all nodes of the cluster, and optionally measures the throughput between them.
    pub(super) async fn diagnose_network(&self, throughput: bool) -> Result<pb::DoctorReport, Status> {
        let state = self.read_linearizable().await?;
        let dialer = self.dialer()?;
        let nodes: Vec<Arc<Node>> =
            state.nodes().filter(|node| node.status != NodeStatus::Left).cloned().collect();
        let polled = fan_out::call_each(&dialer, nodes, |mut agent| async move {
            let response = agent.peers(pb::PeersRequest {}).await?;
            // The node reads its clock just before it responds, so the two timestamps are comparable.
            let now = clock::now().0;
            Ok(response.map(|response| (response, now)))
        });
        let polled: Vec<NodeResult> =
            polled.await.into_iter().map(|(node, result)| NodeResult { node, result }).collect();
        let mtu = state.networks().map(|network| network.mtu).max().unwrap_or(0);
        let mut report = build_report(&polled, mtu);
        if throughput {
            measure_throughput(&dialer, &polled, &mut report).await;
        }
        Ok(report)
    }
}

/// Measures the throughput of all connections, and adds it to the report.
async fn measure_throughput(dialer: &Dialer, polled: &[NodeResult], report: &mut pb::DoctorReport) {
    let nodes: BTreeMap<String, &Node> =
        polled.iter().map(|polled| (polled.node.id.to_string(), &*polled.node)).collect();
    for round in schedule_rounds(report) {
        let measured =
            round.into_iter().filter_map(|(from, to)| {
                let node = *nodes.get(&from)?;
                Some(async move {
                    let request = pb::ThroughputRequest { node: to.clone() };
                    let response = fan_out::call_one(dialer, node, |mut agent| async move {
                        agent.throughput(request).await
                    });
                    let failed = |error| pb::ThroughputResponse { error, ..Default::default() };
                    (from, to, response.await.unwrap_or_else(failed))
                })
            });
        for (from, to, response) in join_all(measured).await {
            let node_report = report.nodes.iter_mut().filter(|node| node.node == from);
            let mut pairs = node_report.flat_map(|node| &mut node.peers);
            if let Some(pair) = pairs.find(|pair| pair.peer.as_ref().is_some_and(|peer| peer.node == to)) {
                pair.throughput = Some(response);
            }
        }
    }
}

/// Groups the connections into rounds, so that each node has at most one outgoing and one incoming transfer per round.
fn schedule_rounds(report: &pb::DoctorReport) -> Vec<Vec<(String, String)>> {
    let nodes = &report.nodes;
    let connected = |from: &pb::NodeReport, to: &pb::NodeReport| {
        let mut peers = from.peers.iter().filter_map(|pair| pair.peer.as_ref());
        peers.any(|peer| peer.node == to.node && peer.connected && !peer.suspect)
    };
    let round = |step: usize| -> Vec<_> {
        let pairs = nodes.iter().enumerate().map(|(at, from)| (from, &nodes[(at + step) % nodes.len()]));
        let pairs = pairs.filter(|(from, to)| connected(from, to));
        pairs.map(|(from, to)| (from.node.clone(), to.node.clone())).collect()
    };
    (1..nodes.len()).map(round).filter(|round| !round.is_empty()).collect()
}

fn build_report(polled: &[NodeResult], mtu: u32) -> pb::DoctorReport {
    let by_id: BTreeMap<String, &NodeResult> =
        polled.iter().map(|polled| (polled.node.id.to_string(), polled)).collect();
    let nodes = polled.iter().map(|polled| {
        let mut node_report = pb::NodeReport {
            node: polled.node.id.to_string(),
            hostname: polled.node.hostname.clone(),
            ..Default::default()
        };
        match &polled.result {
            Err(why) => {
                node_report.problem = format!(
                    "does not respond to the managers at {}: {why}\nhelp: check that the machine is up and that `rswarm daemon` is running on it",
                    polled.node.addr
                );
            }
            Ok((response, now)) => {
                let node_problems = [clock_problem(response.at_ms, *now), restart_problem(response.restarts)];
                let problems = node_problems.into_iter().filter(|problem| !problem.is_empty());
                node_report.problem = problems.chain(response.problems.clone()).collect::<Vec<_>>().join("\n");
                node_report.peers = response.peers.iter().map(|peer| pair_report(peer, &by_id, mtu)).collect();
            }
        }
        node_report
    });
    pb::DoctorReport { nodes: nodes.collect() }
}

fn restart_problem(restarts: u64) -> String {
    match restarts {
        0 => String::new(),
        _ => format!(
            "its overlay's data thread has failed and restarted {restarts} times, which reset connections to published ports\nhelp: report this bug with the daemon's log: `journalctl -u rswarm -g 'data thread'`"
        ),
    }
}

fn clock_problem(node_ms: u64, leader_ms: u64) -> String {
    let skew = node_ms.abs_diff(leader_ms);
    if skew < CLOCK_SKEW_MAX_MS {
        return String::new();
    }
    let side = if node_ms > leader_ms { "ahead of" } else { "behind" };
    format!(
        "its clock is {}.{} s {side} the leader's\nhelp: run a time synchronization service (chrony, systemd-timesyncd) on both nodes",
        skew / 1000,
        skew % 1000 / 100
    )
}

fn pair_report(peer: &pb::OverlayPeer, by_id: &BTreeMap<String, &NodeResult>, mtu: u32) -> pb::PairReport {
    let other = by_id.get(&peer.node);
    let is_responsive = other.is_some_and(|other| other.result.is_ok());
    pb::PairReport {
        peer: Some(peer.clone()),
        hostname: other.map(|other| other.node.hostname.clone()).unwrap_or_default(),
        problem: pair_problem(peer, is_responsive, mtu),
        throughput: None,
    }
}

/// The problem between two nodes, if any. `is_responsive` is whether the peer responds to the managers.
fn pair_problem(peer: &pb::OverlayPeer, is_responsive: bool, mtu: u32) -> String {
    let addr = &peer.addr;
    let rejected = peer.certificate_rejected.unwrap_or_else(|| legacy::is_certificate_error(&peer.error));
    if rejected && !(peer.connected && peer.answered > 0) {
        return format!(
            "the certificate was rejected: {}\nhelp: compare the clocks of both nodes; a node that was removed must join again",
            peer.error
        );
    }
    if !peer.connected || peer.suspect || (peer.asked > 0 && peer.answered == 0) {
        let silent_ms = peer.silent_ms;
        if !is_responsive {
            return format!(
                "unresponsive for {silent_ms} ms, and does not respond to the managers either: it is down or partitioned"
            );
        }
        // If packets from the peer arrived recently, the cause cannot be a firewall that blocks both directions.
        return match (u128::from(silent_ms) < SUSPECT_AFTER.as_millis(), peer.connected) {
            (true, false) => format!(
                "there is no overlay connection to {addr}, and no sign of a blocked path\nhelp: the nodes may be reconnecting; if this persists, restart the daemon on this node and upgrade it"
            ),
            (true, true) => format!(
                "packets arrive from UDP {addr}, but it acknowledges none\nhelp: allow UDP to {addr} in every firewall on the path; for a node's own firewall, `rswarm status` shows the command"
            ),
            (false, _) => format!(
                "no packets received from UDP {addr} for {silent_ms} ms, although the node responds to the managers over TCP\nhelp: allow UDP to and from {addr} in every firewall on the path; for a node's own firewall, `rswarm status` shows the command"
            ),
        };
    }
    let mut problems = Vec::new();
    if is_lossy(peer.packets_lost, peer.packets_sent) {
        problems.push(format!(
            "packet loss: {} of {} packets were lost during this check\nhelp: check the links of both machines (`ip -s link`) and the network between them",
            peer.packets_lost, peer.packets_sent
        ));
    }
    // Reported separately from packet loss, because QUIC's path MTU discovery sends oversized packets on purpose.
    if peer.packet_max > 0 && peer.packet_max < mtu {
        problems.push(format!(
            "the path carries packets of up to {} bytes, but a network has an MTU of {mtu}: larger packets are rejected with ICMP errors\nhelp: raise the MTU of the links between the nodes, or create networks with `--mtu {}`",
            peer.packet_max, peer.packet_max
        ));
    }
    problems.join("\n")
}

/// Whether the loss is higher than a healthy link's.
fn is_lossy(lost: u64, sent: u64) -> bool {
    lost >= LOST_PACKETS_MIN && lost.saturating_mul(1000) > sent.saturating_mul(LOSS_PER_MILLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn well() -> pb::OverlayPeer {
        pb::OverlayPeer {
            addr: "192.0.2.1:2377".into(),
            connected: true,
            rtt_us: 200,
            packet_max: 1410,
            packets_sent: 110,
            asked: 50,
            answered: 50,
            ..Default::default()
        }
    }

    #[test]
    fn each_link_problem_is_reported() {
        let node_report = |change: fn(&mut pb::OverlayPeer), is_responsive| {
            let mut peer = well();
            change(&mut peer);
            pair_problem(&peer, is_responsive, 1400)
        };
        assert_eq!(node_report(|_| {}, true), "");
        let silent_ms = node_report(|peer| (peer.answered, peer.silent_ms) = (0, 900), true);
        assert!(silent_ms.contains("allow UDP to and from 192.0.2.1:2377"), "{silent_ms}");
        assert!(node_report(|peer| peer.answered = 0, true).contains("it acknowledges none"));
        let unconnected = node_report(|peer| (peer.connected, peer.silent_ms) = (false, 26), true);
        assert!(unconnected.contains("no overlay connection") && !unconnected.contains("firewall"));
        assert!(node_report(|peer| peer.connected = false, false).contains("it is down or partitioned"));
        assert!(node_report(|peer| peer.packet_max = 1162, true).contains("--mtu 1162"));
        assert!(node_report(|peer| peer.packets_lost = 11, true).starts_with("packet loss: 11 of 110"));
        let both = node_report(|peer| (peer.packets_lost, peer.packet_max) = (4, 1162), true);
        assert!(both.starts_with("packet loss") && both.contains("--mtu 1162"), "{both}");
        let rejected = |peer: &mut pb::OverlayPeer| {
            peer.connected = false;
            peer.error = "the cryptographic handshake failed: invalid peer certificate: Expired".into();
        };
        assert!(node_report(rejected, true).contains("compare the clocks"));
        let with_code =
            |peer: &mut pb::OverlayPeer| (peer.connected, peer.certificate_rejected) = (false, Some(true));
        assert!(node_report(with_code, true).contains("compare the clocks"));
    }

    #[test]
    fn a_healthy_link_or_a_busy_machine_reports_no_packet_loss() {
        for (lost, sent, answered) in [(0, 110, 50), (2, 110, 50), (0, 110, 45), (40, 10_000, 50)] {
            let peer = pb::OverlayPeer { packets_lost: lost, packets_sent: sent, answered, ..well() };
            assert_eq!(pair_problem(&peer, true, 1400), "", "{lost} of {sent}, {answered} answered");
        }
    }

    #[test]
    fn each_direction_is_measured_once_and_no_node_sends_or_receives_twice_at_a_time() {
        let name = |at: usize| format!("n{at}");
        let peer = |to: usize| pb::PairReport {
            peer: Some(pb::OverlayPeer { node: name(to), connected: true, suspect: to == 4, ..well() }),
            ..Default::default()
        };
        let node = |at: usize| pb::NodeReport {
            node: name(at),
            // The last node is connected to no other.
            peers: if at == 4 { vec![] } else { (0..5).filter(|to| *to != at).map(peer).collect() },
            ..Default::default()
        };
        let rounds = schedule_rounds(&pb::DoctorReport { nodes: (0..5).map(node).collect() });
        let mut all = std::collections::BTreeSet::new();
        for round in &rounds {
            let from: std::collections::BTreeSet<_> = round.iter().map(|(from, _)| from).collect();
            let to: std::collections::BTreeSet<_> = round.iter().map(|(_, to)| to).collect();
            assert_eq!((from.len(), to.len()), (round.len(), round.len()));
            all.extend(round);
        }
        assert_eq!((all.len(), rounds.len()), (12, 4));
        assert!(super::schedule_rounds(&pb::DoctorReport::default()).is_empty());
    }

    #[test]
    fn clocks_that_agree_are_not_reported() {
        assert_eq!(clock_problem(10_000, 11_500), "");
        assert!(clock_problem(70_200, 10_000).starts_with("its clock is 60.2 s ahead"));
    }
}
