//! `rswarm network doctor`

use crate::output::{Struct, Value, inspect, table};
use crate::{Context, IntoMessage, pb};
use anyhow::Result;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The success message. It states what was checked, because the checks cannot see firewalls outside the nodes.
const NO_PROBLEMS_MESSAGE: &str = "\nNo problems found in the paths between nodes or in the nodes' nftables rules.\nRun `rswarm doctor` on a node \
 to test its egress with a real packet.\n";

/// Test overlay connectivity between nodes and report problems
#[derive(Debug, clap::Args)]
pub struct Doctor {
    /// `json`, or a template such as '{{.Hostname}} {{.Trouble}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
    /// Also measure throughput between each pair of nodes; saturates each link for 0.4 s
    #[arg(long)]
    throughput: bool,
}

impl Doctor {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let report = client.diagnostics.doctor(pb::DoctorRequest { throughput: self.throughput }).await;
        let mut report = report.into_message()?;
        report.nodes.sort_by(|a, b| a.hostname.cmp(&b.hostname).then_with(|| a.node.cmp(&b.node)));
        let text = match self.format {
            Some(format) => {
                let nodes: Vec<Value> = report.nodes.iter().map(|node| report_view(node).into()).collect();
                inspect::print(&nodes, Some(&format))?
            }
            None => render(&report)?,
        };
        cx.print(&text)
    }
}

/// Renders the round-trip time matrix, the throughput matrix if it was measured, and the problems.
fn render(report: &pb::DoctorReport) -> Result<String> {
    let mut problems = String::new();
    let mut measured = false;
    for node in &report.nodes {
        if !node.problem.is_empty() {
            writeln!(problems, "\n{}: {}", node.hostname, node.problem)?;
        }
        for pair in &node.peers {
            let from = &node.hostname;
            let to = &pair.hostname;
            if !pair.problem.is_empty() {
                writeln!(problems, "\n{from} to {to}: {}", pair.problem)?;
            }
            measured |= pair.throughput.is_some();
            if let Some(error) =
                pair.throughput.as_ref().map(|response| &response.error).filter(|error| !error.is_empty())
            {
                writeln!(problems, "\n{from} to {to}: cannot measure throughput: {error}")?;
            }
        }
    }
    let mut text = format_matrix(report, format_pair_cell)?;
    if measured {
        text += "\n";
        text += &format_matrix(report, |pair| {
            pair.throughput
                .as_ref()
                .filter(|throughput| throughput.error.is_empty())
                .map_or_else(|| "-".to_owned(), |throughput| format_bit_rate(throughput.bits_per_second))
        })?;
    }
    text += if problems.is_empty() { NO_PROBLEMS_MESSAGE } else { &problems };
    text += "\nRound-trip times; `-` means that the two nodes do not need to communicate, and `!` marks a problem.\n";
    if measured {
        text += "Throughput is for a single stream, with no other measurement running on either node.\n";
    }
    Ok(text)
}

/// A matrix with a cell for each pair of nodes.
fn format_matrix(report: &pb::DoctorReport, cell: impl Fn(&pb::PairReport) -> String) -> Result<String> {
    let mut matrix = "FROM \\ TO".to_owned();
    for node in &report.nodes {
        write!(matrix, "\t{}", node.hostname)?;
    }
    matrix.push('\n');
    for node in &report.nodes {
        let peers: BTreeMap<&str, &pb::PairReport> =
            node.peers.iter().filter_map(|pair| Some((pair.peer.as_ref()?.node.as_str(), pair))).collect();
        matrix += &node.hostname;
        for other in &report.nodes {
            let cell = if other.node == node.node {
                "·".to_owned()
            } else {
                peers.get(other.node.as_str()).map_or_else(|| "-".to_owned(), |pair| cell(pair))
            };
            write!(matrix, "\t{cell}")?;
        }
        matrix.push('\n');
    }
    Ok(table::align_columns(&matrix))
}

fn format_bit_rate(bits_per_second: u64) -> String {
    let (unit, name) = match bits_per_second {
        1_000_000_000.. => (1_000_000_000, "Gbit/s"),
        1_000_000.. => (1_000_000, "Mbit/s"),
        _ => (1000, "kbit/s"),
    };
    format!("{}.{:02} {name}", bits_per_second / unit, bits_per_second % unit * 100 / unit)
}

fn format_pair_cell(pair: &pb::PairReport) -> String {
    let Some(peer) = &pair.peer else { return "-".to_owned() };
    let mark = if pair.problem.is_empty() { "" } else { "!" };
    if !peer.connected || peer.suspect || (peer.asked > 0 && peer.answered == 0) {
        return format!("{mark}silent");
    }
    let micros = peer.rtt_us;
    format!("{mark}{}.{:02} ms", micros / 1000, micros % 1000 / 10)
}

fn report_view(node: &pb::NodeReport) -> Struct {
    let peers = node.peers.iter().filter_map(|pair| {
        let peer = pair.peer.as_ref()?;
        Some(
            Struct::new("peer")
                .with("Addr", &peer.addr)
                .with("Answered", peer.answered)
                .with("Asked", peer.asked)
                .with("Connected", peer.connected)
                .with("Error", &peer.error)
                .with("Hostname", &pair.hostname)
                .with("ID", &peer.node)
                .with("PacketMax", peer.packet_max)
                .with("PacketsLost", peer.packets_lost)
                .with("PacketsSent", peer.packets_sent)
                .with("RoundTripMicros", peer.rtt_us)
                .with("SilentMillis", peer.silent_ms)
                .with("Suspect", peer.suspect)
                .with(
                    "ThroughputBits",
                    pair.throughput.as_ref().map_or(0, |throughput| throughput.bits_per_second),
                )
                .with(
                    "ThroughputError",
                    pair.throughput.as_ref().map_or("", |throughput| throughput.error.as_str()),
                )
                .with("Trouble", &pair.problem)
                .into(),
        )
    });
    Struct::new("node")
        .with("Hostname", &node.hostname)
        .with("ID", &node.node)
        .with("Peers", Value::List(peers.collect()))
        .with("Trouble", &node.problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn node(name: &str, peers: Vec<pb::PairReport>) -> pb::NodeReport {
        pb::NodeReport { node: name.into(), hostname: name.into(), peers, ..Default::default() }
    }

    #[test]
    fn round_trips_are_a_matrix_and_problems_follow() {
        let pair = |to: &str, rtt_us, problem: &str| pb::PairReport {
            peer: Some(pb::OverlayPeer {
                node: to.into(),
                connected: true,
                rtt_us,
                asked: 5,
                answered: if problem.is_empty() { 5 } else { 0 },
                ..Default::default()
            }),
            hostname: to.into(),
            problem: problem.into(),
            throughput: None,
        };
        let report = pb::DoctorReport {
            nodes: vec![
                node("n1", vec![pair("n2", 310, ""), pair("n3", 0, "no packet comes")]),
                node("n2", vec![pair("n1", 1280, "")]),
                node("n3", vec![]),
            ],
        };
        expect![[r#"
            FROM \ TO   n1        n2        n3
            n1          ·         0.31 ms   !silent
            n2          1.28 ms   ·         -
            n3          -         -         ·

            n1 to n3: no packet comes

            Round-trip times; `-` means that the two nodes do not need to communicate, and `!` marks a problem.
        "#]]
        .assert_eq(&render(&report).expect("it renders"));
    }

    #[test]
    fn throughput_is_a_matrix_of_its_own() {
        let pair = |to: &str, throughput| pb::PairReport {
            peer: Some(pb::OverlayPeer {
                node: to.into(),
                connected: true,
                rtt_us: 310,
                ..Default::default()
            }),
            hostname: to.into(),
            throughput: Some(throughput),
            ..Default::default()
        };
        let measured = pb::ThroughputResponse { bits_per_second: 4_271_000_000, ..Default::default() };
        let not = pb::ThroughputResponse { error: "no answer within 3 s".into(), ..Default::default() };
        let report = pb::DoctorReport {
            nodes: vec![node("n1", vec![pair("n2", measured)]), node("n2", vec![pair("n1", not)])],
        };
        expect![[r#"
            FROM \ TO   n1        n2
            n1          ·         0.31 ms
            n2          0.31 ms   ·

            FROM \ TO   n1        n2
            n1          ·         4.27 Gbit/s
            n2          -         ·

            n2 to n1: cannot measure throughput: no answer within 3 s

            Round-trip times; `-` means that the two nodes do not need to communicate, and `!` marks a problem.
            Throughput is for a single stream, with no other measurement running on either node.
        "#]]
        .assert_eq(&render(&report).expect("it renders"));
        assert_eq!([950, 12_345_678].map(format_bit_rate), ["0.95 kbit/s", "12.34 Mbit/s"]);
    }
}
