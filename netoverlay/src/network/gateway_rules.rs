//! Packet filter rules for the connections that this node's HTTP gateway opens itself. The gateway holds sockets inside
//! the network, so in case it is compromised, they may reach only the target ports of HTTP routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use crate::{
    device::{
        conntrack::TCP,
        nft::{
            Base, Chain, ChainKind, Elements, Field, Hook, Rule, Set, Statement, Table, Value, Verdict,
            priority, tcp_flags,
        },
    },
    table::{self, NetworkId, NodeId},
};

/// The tasks and ports that the HTTP gateway may connect to on a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayPorts {
    /// The gateway's own address.
    pub address: Ipv4Addr,
    /// The addresses of the reachable tasks, by target port.
    pub tasks: BTreeMap<u16, BTreeSet<Ipv4Addr>>,
}

impl GatewayPorts {
    /// The ports for the gateway of `node`; `None` if it has no address on the network.
    pub fn new(table: &table::Table, node: &NodeId, network: NetworkId) -> Option<Self> {
        let gateway_address = table.gateway_of(node, network)?;
        let mut tasks: BTreeMap<u16, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        for port in table.routed_ports.iter().filter(|port| port.network == network) {
            let addresses = port.backends.iter().map(|backend| backend.address);
            tasks.entry(port.target_port).or_default().extend(addresses);
        }
        Some(Self { address: gateway_address, tasks })
    }
}

/// Adds the sets and chains for these ports to the table.
pub(super) fn add(table: &mut Table, ports: &GatewayPorts) {
    let mut rules = Vec::new();
    for (port, tasks) in &ports.tasks {
        let name = format!("routed-{port}");
        let addresses = tasks.iter().map(|task| vec![Value::Address((*task).into())]);
        table.sets.push(Set {
            name: name.clone(),
            key: vec![Field::IpDestination],
            elements: Elements::Keys(addresses.collect()),
        });
        rules.push(Rule(vec![
            Statement::Is(Field::DestinationPort, Value::Port(*port)),
            Statement::In(vec![Field::IpDestination], name),
            Statement::Verdict(Verdict::Accept),
        ]));
    }
    rules.push(Rule(vec![Statement::Verdict(Verdict::Drop)]));
    table.chains.push(Chain::regular("from-gateway", rules));
    // Match the gateway's address through a set too. During a table replacement, a packet can hit the old rules with
    // all sets empty; it then passes instead of being dropped.
    table.sets.push(Set {
        name: "gateway".to_owned(),
        key: vec![Field::IpSource],
        elements: Elements::Keys(vec![vec![Value::Address(ports.address.into())]]),
    });
    table.chains.push(Chain::base(
        "gateways",
        Base::new(ChainKind::Filter, Hook::Output, priority::FILTER),
        vec![Rule(vec![
            // Filter only SYN packets, so that established connections stay open.
            Statement::Is(Field::Protocol, Value::Byte(TCP)),
            Statement::AnyBitSet(Field::TcpFlags, tcp_flags::SYN),
            Statement::In(vec![Field::IpSource], "gateway".to_owned()),
            Statement::Verdict(Verdict::Goto("from-gateway".to_owned())),
        ])],
    ));
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::device::nft::Family;

    #[test]
    fn a_gateway_gets_through_to_the_ports_of_routes() {
        let ip = |last| Ipv4Addr::new(10, 50, 0, last);
        let tasks = [(80, [ip(3), ip(4)].into()), (8080, [ip(4)].into())].into();
        let mut table = Table::new(Family::Ip, "t");
        add(&mut table, &GatewayPorts { address: ip(250), tasks });
        expect![[r#"
            table ip t {
              set routed-80 {
                type ipv4_addr
                10.50.0.3
                10.50.0.4
              }
              set routed-8080 {
                type ipv4_addr
                10.50.0.4
              }
              set gateway {
                type ipv4_addr
                10.50.0.250
              }
              chain from-gateway {
                th dport 80 ip daddr @routed-80 accept
                th dport 8080 ip daddr @routed-8080 accept
                drop
              }
              chain gateways {
                type filter hook output priority 0; policy accept;
                meta l4proto 6 tcp flags & 0x2 != 0 ip saddr @gateway goto from-gateway
              }
            }
        "#]]
        .assert_eq(&table.to_string());
    }
}
