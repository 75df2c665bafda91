//! The access rules of a network, as part of its packet filter. The first packet of a connection is checked before a
//! virtual IP is translated, both when it leaves a task and when it arrives: each node enforces the rules itself and
//! need not trust the others.

use std::{collections::BTreeSet, net::Ipv4Addr};

use super::{Spec, filter::reject_chain};
use crate::{
    decide::policy::{Policy, protocol_number},
    device::{
        conntrack::TCP,
        nft::{
            Base, Chain, ChainKind, Elements, Field, Hook, RejectWith, Rule, Set, Statement, Table, Value,
            Verdict, ct, priority, tcp_flags,
        },
    },
};

/// The states of packets that belong to no tracked connection. A reply always belongs to one.
const UNTRACKED_STATES: u32 = ct::NEW | ct::INVALID | ct::UNTRACKED;

/// Adds the sets and chains of the policy to the table; returns the rules that lead to them.
pub(super) fn add(table: &mut Table, spec: &Spec, policy: &Policy) -> Vec<Rule> {
    if policy.is_empty() {
        return Vec::new();
    }
    let to = |service: &str| format!("to-{service}");
    let set_name = |service: &str| format!("of-{service}");
    let keys = |addresses: &BTreeSet<Ipv4Addr>| {
        Elements::Keys(addresses.iter().map(|address| vec![Value::Address((*address).into())]).collect())
    };
    let goto = |(address, service): (&Ipv4Addr, _)| {
        (vec![Value::Address((*address).into())], Verdict::Goto(to(service)))
    };
    table.sets.push(Set {
        name: "guarded".to_owned(),
        key: vec![Field::IpDestination],
        elements: Elements::Verdicts(
            policy.protected_addresses.iter().map(|(address, service)| goto((address, &**service))).collect(),
        ),
    });
    table.sets.push(Set {
        name: "closed".to_owned(),
        key: vec![Field::IpSource],
        elements: keys(&policy.tasks),
    });
    for (service, members) in &policy.members {
        table.sets.push(Set { name: set_name(service), key: vec![Field::IpSource], elements: keys(members) });
    }
    for (service, allowed) in &policy.rules {
        let with_members = allowed.iter().filter(|allow| policy.members.contains_key(&allow.service));
        let mut rules: Vec<Rule> = with_members
            .map(|allow| {
                let mut rule = vec![Statement::In(vec![Field::IpSource], set_name(&allow.service))];
                if let Some((protocol, port)) = allow.port {
                    rule.push(Statement::Is(Field::Protocol, Value::Byte(protocol_number(protocol))));
                    rule.push(Statement::Is(Field::DestinationPort, Value::Port(port)));
                }
                rule.push(Statement::Verdict(Verdict::Accept));
                Rule(rule)
            })
            .collect();
        rules.push(deny_rule());
        table.chains.push(Chain::regular(to(service), rules));
    }
    table.chains.push(reject_chain("forbid", RejectWith::Prohibited));
    // Block mid-stream packets of untracked connections. Otherwise conntrack would treat such a packet as opening a
    // connection in the reverse direction, and a forbidden connection could continue as its replies.
    table.chains.push(Chain::regular(
        "middle",
        vec![
            Rule(vec![
                Statement::AnyBitSet(Field::TcpFlags, tcp_flags::SYN),
                Statement::Verdict(Verdict::Return),
            ]),
            deny_rule(),
        ],
    ));
    let unknown = || Statement::AnyBitSet(Field::CtState, UNTRACKED_STATES);
    if policy.rechecks_after_dnat {
        let guarded = Statement::VerdictMap(vec![Field::IpDestination], "guarded".to_owned());
        table.chains.push(Chain::base(
            "translated",
            Base::new(ChainKind::Filter, Hook::Forward, priority::FILTER),
            vec![Rule(vec![Statement::AnyBitSet(Field::CtStatus, ct::DNAT), unknown(), guarded])],
        ));
    }
    let mut rules = vec![
        Rule(vec![
            Statement::AnyBitSet(Field::CtState, ct::NEW),
            Statement::Is(Field::Protocol, Value::Byte(TCP)),
            Statement::In(vec![Field::IpSource], "closed".to_owned()),
            Statement::Verdict(Verdict::Jump("middle".to_owned())),
        ]),
        Rule(vec![unknown(), Statement::VerdictMap(vec![Field::IpDestination], "guarded".to_owned())]),
    ];
    if policy.isolated {
        let gateway = Statement::IsNot(Field::IpDestination, Value::Address(spec.gateway.into()));
        let subnet = Statement::Within(Field::IpDestination, spec.subnet.into(), spec.prefix_len);
        rules.push(Rule(vec![
            unknown(),
            gateway,
            subnet,
            Statement::Verdict(Verdict::Goto("forbid".to_owned())),
        ]));
    }
    rules
}

fn deny_rule() -> Rule {
    Rule(vec![Statement::Verdict(Verdict::Goto("forbid".to_owned()))])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use expect_test::expect;

    use super::*;
    use crate::{
        device::nft::Family,
        table::{AllowRule, Protocol},
    };

    fn ip(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 50, 0, last)
    }

    #[test]
    fn a_policy_becomes_sets_and_chains() {
        let spec = Spec {
            netns_path: "/run/x".into(),
            subnet: ip(0),
            prefix_len: 24,
            gateway: ip(1),
            mtu: 1400,
            queues: 1,
        };
        let allow = |service: &str, port| AllowRule { service: service.into(), port };
        let db = BTreeSet::from([
            allow("web", Some((Protocol::Tcp, 5432))),
            allow("cache", None),
            allow("x", None),
        ]);
        let policy = Policy {
            rechecks_after_dnat: false,
            protected_addresses: BTreeMap::from([
                (ip(20), "db".into()),
                (ip(101), "db".into()),
                (ip(40), "gone".into()),
            ]),
            tasks: BTreeSet::from([ip(20), ip(40)]),
            rules: BTreeMap::from([("db".into(), db), ("gone".into(), BTreeSet::new())]),
            members: BTreeMap::from([
                ("web".into(), BTreeSet::from([ip(10), ip(11)])),
                ("cache".into(), BTreeSet::from([ip(30)])),
            ]),
            orphaned_tasks: BTreeSet::from([ip(40)]),
            isolated: true,
        };
        let mut table = Table::new(Family::Ip, "t");
        let rules = add(&mut table, &spec, &policy);
        table.chains.push(Chain::regular("mangle", rules));
        expect![[r#"
            table ip t {
              map guarded {
                type ipv4_addr : verdict
                10.50.0.20 : goto to-db
                10.50.0.40 : goto to-gone
                10.50.0.101 : goto to-db
              }
              set closed {
                type ipv4_addr
                10.50.0.20
                10.50.0.40
              }
              set of-cache {
                type ipv4_addr
                10.50.0.30
              }
              set of-web {
                type ipv4_addr
                10.50.0.10
                10.50.0.11
              }
              chain to-db {
                ip saddr @of-cache accept
                ip saddr @of-web meta l4proto 6 th dport 5432 accept
                goto forbid
              }
              chain to-gone {
                goto forbid
              }
              chain forbid {
                meta l4proto 6 reject with tcp reset
                reject with icmp admin-prohibited
              }
              chain middle {
                tcp flags & 0x2 != 0 return
                goto forbid
              }
              chain mangle {
                ct state & 0x8 != 0 meta l4proto 6 ip saddr @closed jump middle
                ct state & 0x49 != 0 ip daddr vmap @guarded
                ct state & 0x49 != 0 ip daddr != 10.50.0.1 ip daddr 10.50.0.0/24 goto forbid
              }
            }
        "#]]
        .assert_eq(&table.to_string());
        let mut table = Table::new(Family::Ip, "t");
        assert!(add(&mut table, &spec, &Policy::default()).is_empty() && table.sets.is_empty());
    }
}
