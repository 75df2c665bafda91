//! Checks how well the nodes reach each other over the overlay: the leader asks each node, and reports what
//! is wrong.

use super::control::Control;
use super::fan_out;
use crate::clock;
use crate::rpc::dial::Dialer;
use futures_util::future::join_all;
use rswarm_control::model::{Node, NodeStatus};
use rswarm_netoverlay::peer::SUSPECT_AFTER;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Status;

/// Clocks that differ by more than this are reported, in milliseconds: certificates and events depend on
/// them.
const CLOCKS_APART_MS: u64 = 2000;
/// A higher share of lost packets is reported, in thousandths.
const LOSS_PER_MILLE: u64 = 5;
/// Fewer lost packets are ignored: a check sends only about a hundred, and a busy machine may drop one.
const LOST_MIN: u64 = 3;

/// A node, and its answer to the leader.
struct Asked {
    node: Arc<Node>,
    /// The node's answer, with the leader's time when it arrived.
    said: Result<(pb::PeersAnswer, u64), String>,
}

impl Control {
    /// Asks all nodes of the cluster, and on request measures the throughput between them.
    pub(super) async fn examine(&self, throughput: bool) -> Result<pb::DoctorReport, Status> {
        let state = self.fresh().await?;
        let dialer = self.dialer()?;
        let nodes: Vec<Arc<Node>> =
            state.nodes().filter(|node| node.status != NodeStatus::Left).cloned().collect();
        let asked = fan_out::each(&dialer, nodes, |mut agent| async move {
            let answer = agent.peers(pb::PeersRequest {}).await?;
            // The node reads its clock last, so the times are comparable.
            let now = clock::now().0;
            Ok(answer.map(|answer| (answer, now)))
        });
        let asked: Vec<Asked> = asked.await.into_iter().map(|(node, said)| Asked { node, said }).collect();
        let mtu = state.networks().map(|network| network.mtu).max().unwrap_or(0);
        let mut report = report(&asked, mtu);
        if throughput {
            measure(&dialer, &asked, &mut report).await;
        }
        Ok(report)
    }
}

/// Measures the throughput of all connections, and adds it to the report.
async fn measure(dialer: &Dialer, asked: &[Asked], report: &mut pb::DoctorReport) {
    let nodes: BTreeMap<String, &Node> =
        asked.iter().map(|asked| (asked.node.id.to_string(), &*asked.node)).collect();
    for round in rounds(report) {
        let measured = round.into_iter().filter_map(|(from, to)| {
            let node = *nodes.get(&from)?;
            Some(async move {
                let request = pb::ThroughputRequest { node: to.clone() };
                let answer =
                    fan_out::one(dialer, node, |mut agent| async move { agent.throughput(request).await });
                let failed = |error| pb::ThroughputAnswer { error, ..Default::default() };
                (from, to, answer.await.unwrap_or_else(failed))
            })
        });
        for (from, to, answer) in join_all(measured).await {
            let told = report.nodes.iter_mut().filter(|node| node.node == from);
            let mut pairs = told.flat_map(|node| &mut node.peers);
            if let Some(pair) = pairs.find(|pair| pair.peer.as_ref().is_some_and(|peer| peer.node == to)) {
                pair.throughput = Some(answer);
            }
        }
    }
}

/// Groups the connections into rounds. In each round, a node sends to at most one other, and receives from at
/// most one.
fn rounds(report: &pb::DoctorReport) -> Vec<Vec<(String, String)>> {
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

fn report(asked: &[Asked], mtu: u32) -> pb::DoctorReport {
    let known: BTreeMap<String, &Asked> =
        asked.iter().map(|asked| (asked.node.id.to_string(), asked)).collect();
    let nodes = asked.iter().map(|asked| {
        let mut told = pb::NodeReport {
            node: asked.node.id.to_string(),
            hostname: asked.node.hostname.clone(),
            ..Default::default()
        };
        match &asked.said {
            Err(why) => {
                told.trouble = format!(
                    "does not answer the managers at {}: {why}\nhelp: is the machine on, and `rswarm daemon` running there?",
                    asked.node.addr
                );
            }
            Ok((answer, now)) => {
                let own = [clock_trouble(answer.at_ms, *now), restart_trouble(answer.restarts)];
                let troubles = own.into_iter().filter(|trouble| !trouble.is_empty());
                told.trouble = troubles.chain(answer.troubles.clone()).collect::<Vec<_>>().join("\n");
                told.peers = answer.peers.iter().map(|peer| pair(peer, &known, mtu)).collect();
            }
        }
        told
    });
    pb::DoctorReport { nodes: nodes.collect() }
}

fn restart_trouble(restarts: u64) -> String {
    match restarts {
        0 => String::new(),
        _ => format!(
            "its overlay's data thread has failed and restarted {restarts} times, which reset connections to published ports\nhelp: report this bug with the daemon's log: `journalctl -u rswarm -g 'data thread'`"
        ),
    }
}

fn clock_trouble(its: u64, ours: u64) -> String {
    let apart = its.abs_diff(ours);
    if apart < CLOCKS_APART_MS {
        return String::new();
    }
    let side = if its > ours { "ahead of" } else { "behind" };
    format!(
        "its clock is {}.{} s {side} the leader's\nhelp: run a time service (chrony, systemd-timesyncd) on both",
        apart / 1000,
        apart % 1000 / 100
    )
}

fn pair(peer: &pb::OverlayPeer, known: &BTreeMap<String, &Asked>, mtu: u32) -> pb::PairReport {
    let other = known.get(&peer.node);
    let answers = other.is_some_and(|other| other.said.is_ok());
    pb::PairReport {
        peer: Some(peer.clone()),
        hostname: other.map(|other| other.node.hostname.clone()).unwrap_or_default(),
        trouble: pair_trouble(peer, answers, mtu),
        throughput: None,
    }
}

/// The problem between two nodes, if there is one. `answers` says whether the other node answers the
/// managers.
fn pair_trouble(peer: &pb::OverlayPeer, answers: bool, mtu: u32) -> String {
    let addr = &peer.addr;
    let refused = peer.error.contains("certificate");
    if refused && !(peer.connected && peer.answered > 0) {
        return format!(
            "the certificate is refused: {}\nhelp: compare both clocks; a node that was removed has to join again",
            peer.error
        );
    }
    if !peer.connected || peer.suspect || (peer.asked > 0 && peer.answered == 0) {
        let silent = peer.silent_ms;
        if !answers {
            return format!(
                "silent for {silent} ms, and does not answer the managers either: it is down, or cut off"
            );
        }
        // Packets that have just arrived rule out a firewall that blocks both directions.
        return match (u128::from(silent) < SUSPECT_AFTER.as_millis(), peer.connected) {
            (true, false) => format!(
                "there is no overlay connection to {addr}, and no sign of a blocked path\nhelp: the nodes may be reconnecting; if this lasts, restart the daemon on this node and upgrade it"
            ),
            (true, true) => format!(
                "packets arrive from UDP {addr}, but it acknowledges none\nhelp: allow UDP to {addr} in every firewall on the way; `rswarm status` shows the command if it is a node's own"
            ),
            (false, _) => format!(
                "no packet comes from UDP {addr} for {silent} ms, though the node answers the managers by TCP\nhelp: let UDP to {addr} and back through every firewall on the way; `rswarm status` shows the command if it is a node's own"
            ),
        };
    }
    let mut troubles = Vec::new();
    if loses(peer.packets_lost, peer.packets_sent) {
        troubles.push(format!(
            "packets are lost: {} of {} just now\nhelp: look at both machines' links (`ip -s link`) and at what is between",
            peer.packets_lost, peer.packets_sent
        ));
    }
    // Reported separately from losses, because packets that are too large are how QUIC finds the path's
    // limit.
    if peer.packet_max > 0 && peer.packet_max < mtu {
        troubles.push(format!(
            "the path carries packets of {} bytes, but a network has an MTU of {mtu}: larger ones are refused by ICMP\nhelp: raise the MTU of the links between, or make networks with `--mtu {}`",
            peer.packet_max, peer.packet_max
        ));
    }
    troubles.join("\n")
}

/// Whether the loss is higher than a healthy link's.
fn loses(lost: u64, sent: u64) -> bool {
    lost >= LOST_MIN && lost.saturating_mul(1000) > sent.saturating_mul(LOSS_PER_MILLE)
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
    fn each_trouble_is_named() {
        let told = |change: fn(&mut pb::OverlayPeer), answers| {
            let mut peer = well();
            change(&mut peer);
            pair_trouble(&peer, answers, 1400)
        };
        assert_eq!(told(|_| {}, true), "");
        let silent = told(|peer| (peer.answered, peer.silent_ms) = (0, 900), true);
        assert!(silent.contains("let UDP to 192.0.2.1:2377"), "{silent}");
        assert!(told(|peer| peer.answered = 0, true).contains("it acknowledges none"));
        let unconnected = told(|peer| (peer.connected, peer.silent_ms) = (false, 26), true);
        assert!(unconnected.contains("no overlay connection") && !unconnected.contains("firewall"));
        assert!(told(|peer| peer.connected = false, false).contains("it is down, or cut off"));
        assert!(told(|peer| peer.packet_max = 1162, true).contains("--mtu 1162"));
        assert!(told(|peer| peer.packets_lost = 11, true).starts_with("packets are lost: 11 of 110"));
        let both = told(|peer| (peer.packets_lost, peer.packet_max) = (4, 1162), true);
        assert!(both.starts_with("packets are lost") && both.contains("--mtu 1162"), "{both}");
        let refused = |peer: &mut pb::OverlayPeer| {
            peer.connected = false;
            peer.error = "the cryptographic handshake failed: invalid peer certificate: Expired".into();
        };
        assert!(told(refused, true).contains("compare both clocks"));
    }

    #[test]
    fn a_healthy_link_or_a_busy_machine_is_no_loss() {
        for (lost, sent, answered) in [(0, 110, 50), (2, 110, 50), (0, 110, 45), (40, 10_000, 50)] {
            let peer = pb::OverlayPeer { packets_lost: lost, packets_sent: sent, answered, ..well() };
            assert_eq!(pair_trouble(&peer, true, 1400), "", "{lost} of {sent}, {answered} answered");
        }
    }

    #[test]
    fn each_way_is_measured_once_and_no_node_sends_or_receives_twice_at_a_time() {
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
        let rounds = rounds(&pb::DoctorReport { nodes: (0..5).map(node).collect() });
        let mut all = std::collections::BTreeSet::new();
        for round in &rounds {
            let from: std::collections::BTreeSet<_> = round.iter().map(|(from, _)| from).collect();
            let to: std::collections::BTreeSet<_> = round.iter().map(|(_, to)| to).collect();
            assert_eq!((from.len(), to.len()), (round.len(), round.len()));
            all.extend(round);
        }
        assert_eq!((all.len(), rounds.len()), (12, 4));
        assert!(super::rounds(&pb::DoctorReport::default()).is_empty());
    }

    #[test]
    fn clocks_that_agree_are_not_reported() {
        assert_eq!(clock_trouble(10_000, 11_500), "");
        assert!(clock_trouble(70_200, 10_000).starts_with("its clock is 60.2 s ahead"));
    }
}
