//! A network's packet filter: virtual IPs, hairpin NAT, rejects, and the return path for transparent sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use super::{Backends, Spec, TRANSPARENT_MARK, gateway_rules, policy_rules, vip_rules};
use crate::{
    decide::policy::{NewConnection, Policy, protocol_number},
    device::{
        conntrack::{Connection, TCP, UDP},
        nft::{
            Base, Chain, ChainKind, Elements, Family, Field, Hook, RejectWith, Rule, Set, Statement, Table,
            Value, Verdict, ct, priority,
        },
    },
    table::{PortMap, Split},
};

/// A virtual IP and its backend tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    /// The address clients use.
    pub address: Ipv4Addr,
    /// Tasks that get new connections, round robin. Without any, connections are refused immediately.
    pub backends: BTreeSet<Ipv4Addr>,
    /// Tasks that keep their connections and get no new ones.
    pub draining: BTreeSet<Ipv4Addr>,
    /// Draining tasks that no longer get retransmitted first packets or UDP packets. That traffic goes to another task.
    pub closed: BTreeSet<Ipv4Addr>,
    /// Whether a client's connections go to the same task as long as that task accepts any.
    pub affinity: bool,
    /// The traffic split between canary and stable tasks, if any.
    pub split: Option<Split>,
    /// The only ports that are accepted. `None` accepts every port and protocol unchanged.
    pub ports: Option<PortMap>,
    /// Per-task port maps that override `ports`.
    pub task_ports: BTreeMap<Ipv4Addr, PortMap>,
}

impl Vip {
    /// Leads every connection to one task, whether or not that is ready.
    pub(crate) fn of_task(address: Ipv4Addr, task: Ipv4Addr) -> Self {
        Self {
            address,
            backends: [task].into(),
            draining: BTreeSet::new(),
            closed: BTreeSet::new(),
            affinity: false,
            split: None,
            ports: None,
            task_ports: BTreeMap::new(),
        }
    }

    /// Merges in the tasks of another service with the same virtual IP. Tasks with an empty port map are treated as
    /// draining.
    pub(crate) fn merge(&mut self, mut other: Self) {
        for &task in other.backends.iter().chain(&other.draining).chain(&other.closed) {
            self.task_ports.extend(other.ports_of(task).map(|ports| (task, ports.clone())));
        }
        self.backends.append(&mut other.backends);
        self.draining.append(&mut other.draining);
        self.closed.append(&mut other.closed);
        self.affinity |= other.affinity;
        let has_no_port = |task: &Ipv4Addr| self.ports_of(*task).is_some_and(PortMap::is_empty);
        let mut unused = BTreeSet::from_iter(self.backends.iter().copied().filter(has_no_port));
        self.backends = &self.backends - &unused;
        self.draining.append(&mut unused);
    }

    /// The port map for connections to a task.
    pub(super) fn ports_of(&self, task: Ipv4Addr) -> Option<&PortMap> {
        self.task_ports.get(&task).or(self.ports.as_ref())
    }

    /// Whether a new connection to the same port and task would reach the same container port.
    fn port_mapping_matches(&self, task: Ipv4Addr, Connection { original, reply, .. }: &Connection) -> bool {
        let mapping = (original.protocol, original.destination_port, reply.source_port);
        // Assume a match for a draining or closed task, whose port map is no longer known.
        self.ports_of(task)
            .filter(|_| !self.closed.contains(&task) && !self.draining.contains(&task))
            .is_none_or(|ports| {
                ports
                    .iter()
                    .any(|(&(protocol, port), &target)| (protocol_number(protocol), port, target) == mapping)
            })
    }
}

/// Builds the nftables table for the network `spec` and its services.
pub(super) fn build_table(spec: &Spec, backends: &Backends) -> Table {
    let mut table = Table::new(Family::Ip, "rswarm");
    let chain_of = |vip: &Vip| format!("vip-{}", vip.address);

    let goto = |vip: &Vip| (vec![Value::Address(vip.address.into())], Verdict::Goto(chain_of(vip)));
    let (served, empty): (Vec<&Vip>, Vec<&Vip>) =
        backends.vips.iter().partition(|vip| !vip.backends.is_empty());
    table.sets.push(Set {
        name: "vips".to_owned(),
        key: vec![Field::IpDestination],
        elements: Elements::Verdicts(served.iter().map(|vip| goto(vip)).collect::<BTreeMap<_, _>>()),
    });
    table.sets.push(Set {
        name: "empty".to_owned(),
        key: vec![Field::IpDestination],
        elements: Elements::Keys(empty.iter().map(|vip| vec![Value::Address(vip.address.into())]).collect()),
    });
    // Hairpin NAT: after DNAT, source and destination are equal only if a task connects to itself.
    let tasks: BTreeSet<Ipv4Addr> = served.iter().flat_map(|vip| &vip.backends).copied().collect();
    let hairpin_pair = |task: &Ipv4Addr| vec![Value::Address((*task).into()), Value::Address((*task).into())];
    table.sets.push(Set {
        name: "hairpin".to_owned(),
        key: vec![Field::IpSource, Field::IpDestination],
        elements: Elements::Keys(tasks.iter().map(hairpin_pair).collect()),
    });

    table.sets.push(Set {
        name: "served".to_owned(),
        key: vec![Field::IpDestination],
        elements: Elements::Keys(served.iter().map(|vip| vec![Value::Address(vip.address.into())]).collect()),
    });

    for vip in served {
        let rules = vip_rules::add(&mut table, vip);
        table.chains.push(Chain::regular(chain_of(vip), rules));
    }
    table.chains.push(reject_chain("refuse", RejectWith::PortUnreachable));
    let mut first = vec![
        // Mark packets for transparent sockets (TCP, UDP and related ICMP errors), so that they are delivered locally.
        Rule(vec![
            Statement::Is(Field::SocketTransparent, Value::Byte(1)),
            Statement::SetMark(TRANSPARENT_MARK),
        ]),
        // Reject connections to virtual IPs without backends. Match only new connections, so that those to draining
        // tasks stay open.
        Rule(vec![
            Statement::In(vec![Field::IpDestination], "empty".to_owned()),
            Statement::AnyBitSet(Field::CtState, ct::NEW),
            Statement::Verdict(Verdict::Goto("refuse".to_owned())),
        ]),
    ];
    first.extend(policy_rules::add(&mut table, spec, &backends.policy));
    table.chains.push(Chain::base(
        "mangle",
        Base::new(ChainKind::Filter, Hook::Prerouting, priority::MANGLE),
        first,
    ));
    table.chains.push(Chain::base(
        "translate",
        Base::new(ChainKind::Nat, Hook::Prerouting, priority::DSTNAT),
        vec![Rule(vec![Statement::VerdictMap(vec![Field::IpDestination], "vips".to_owned())])],
    ));
    // During a table replacement, a packet can hit the old rules with empty maps and keep its virtual IP as the
    // destination. Conntrack would then pin the connection, including retransmissions, to that dead address. Drop such
    // packets instead: they are not tracked, so the retransmission is translated normally.
    table.chains.push(Chain::base(
        "untranslated",
        Base::new(ChainKind::Filter, Hook::Forward, priority::FILTER),
        vec![Rule(vec![
            Statement::In(vec![Field::IpDestination], "served".to_owned()),
            Statement::Verdict(Verdict::Drop),
        ])],
    ));
    table.chains.push(Chain::base(
        "hairpins",
        Base::new(ChainKind::Nat, Hook::Postrouting, priority::SRCNAT),
        vec![Rule(vec![
            Statement::AnyBitSet(Field::CtStatus, ct::DNAT),
            Statement::In(vec![Field::IpSource, Field::IpDestination], "hairpin".to_owned()),
            Statement::Snat(spec.gateway.into()),
        ])],
    ));
    if let Some(ports) = &backends.gateway {
        gateway_rules::add(&mut table, ports);
    }
    table
}

/// A chain that rejects immediately, so that clients do not wait for a timeout: TCP with a reset, other protocols with
/// `fallback`.
pub(super) fn reject_chain(name: &str, fallback: RejectWith) -> Chain {
    let is_tcp = Statement::Is(Field::Protocol, Value::Byte(TCP));
    let rules = vec![
        Rule(vec![is_tcp, Statement::Reject(RejectWith::TcpReset)]),
        Rule(vec![Statement::Reject(fallback)]),
    ];
    Chain::regular(name, rules)
}

/// Whether the change from `before` to `now` might forbid connections that were allowed.
pub(super) fn revokes_connections(before: &Backends, now: &Backends) -> bool {
    let vips: BTreeMap<Ipv4Addr, &Vip> = now.vips.iter().map(|vip| (vip.address, vip)).collect();
    let is_revoked = |old: &Vip| {
        vips.get(&old.address).is_none_or(|new| {
            let is_retained = |task| new.backends.contains(task) || new.draining.contains(task);
            !old.backends.iter().chain(&old.draining).all(is_retained)
                || !new.closed.is_subset(&old.closed)
                || old.ports != new.ports
                || old.backends.iter().any(|task| old.ports_of(*task) != new.ports_of(*task))
        })
    };
    before.policy != now.policy || before.outdated && !now.outdated || before.vips.iter().any(is_revoked)
}

/// The rules that decide which conntrack entries are stale.
pub(super) struct ConntrackRules<'a> {
    spec: &'a Spec,
    vips: BTreeMap<Ipv4Addr, &'a Vip>,
    policy: &'a Policy,
    outdated: bool,
}

impl<'a> ConntrackRules<'a> {
    pub(super) fn from_backends(spec: &'a Spec, backends: &'a Backends) -> Self {
        let vips = backends.vips.iter().map(|vip| (vip.address, vip)).collect();
        Self { spec, vips, policy: &backends.policy, outdated: backends.outdated }
    }

    /// Whether the connection's task no longer backs the virtual IP it was made to, or its client is no
    /// longer allowed to make it.
    pub(super) fn is_stale(&self, connection: &Connection) -> bool {
        let (IpAddr::V4(source), IpAddr::V4(destination), IpAddr::V4(task)) =
            (connection.original.source, connection.original.destination, connection.reply.source)
        else {
            return false;
        };
        if self.outdated && connection.has_reply {
            return false;
        }
        let is_retained =
            self.vips.get(&destination).filter(|vip| vip.port_mapping_matches(task, connection)).is_some_and(
                |vip| {
                    vip.backends.contains(&task)
                        || (vip.draining.contains(&task)
                            && (!vip.closed.contains(&task)
                                || (connection.has_reply && connection.original.protocol != UDP)))
                },
            );
        (connection.dnat && !is_retained)
            || (self.is_between_tasks(source, destination) && {
                let protocol = connection.original.protocol;
                let port = connection.original.destination_port;
                self.policy.must_close(NewConnection { source, destination, protocol, port })
                    || self.policy.rechecks_after_dnat
                        && self.policy.must_close(NewConnection {
                            source,
                            destination: task,
                            protocol,
                            port: connection.reply.source_port,
                        })
            })
    }

    /// Whether both ends are tasks. A connection from elsewhere comes through a published port, for which
    /// there is no policy.
    fn is_between_tasks(&self, source: Ipv4Addr, destination: Ipv4Addr) -> bool {
        let is_task = |address| self.spec.contains(address) && address != self.spec.gateway;
        is_task(source) && (is_task(destination) || self.vips.contains_key(&destination))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    /// The table's text without the many hash buckets of a service with client affinity.
    fn abbreviate_buckets(table: &str) -> String {
        let cut = |line: &str| match line.split_once("mod 1024 map { ") {
            Some((start, _)) => format!("{start}mod 1024 map {{ …\n"),
            None => format!("{line}\n"),
        };
        table.lines().map(cut).collect()
    }

    #[test]
    fn services_become_a_table() {
        let ip = |last| Ipv4Addr::new(10, 50, 0, last);
        let spec = Spec {
            netns_path: "/run/x".into(),
            subnet: ip(0),
            prefix_len: 24,
            gateway: ip(1),
            mtu: 1400,
            queues: 1,
        };
        let vip = |last, tasks: &[u8], affinity| Vip {
            address: ip(last),
            backends: tasks.iter().map(|last| ip(*last)).collect(),
            draining: BTreeSet::new(),
            closed: BTreeSet::new(),
            affinity,
            split: None,
            ports: None,
            task_ports: BTreeMap::new(),
        };
        let vips = vec![vip(100, &[3, 4], false), vip(101, &[3, 4], true), vip(102, &[], false)];
        let backends = Backends { vips, ..Backends::default() };
        expect![[r#"
            table ip rswarm {
              map vips {
                type ipv4_addr : verdict
                10.50.0.100 : goto vip-10.50.0.100
                10.50.0.101 : goto vip-10.50.0.101
              }
              set empty {
                type ipv4_addr
                10.50.0.102
              }
              set hairpin {
                type ipv4_addr . ipv4_addr
                10.50.0.3 . 10.50.0.3
                10.50.0.4 . 10.50.0.4
              }
              set served {
                type ipv4_addr
                10.50.0.100
                10.50.0.101
              }
              chain vip-10.50.0.100 {
                dnat to numgen inc mod 2 map { 0 : 10.50.0.3, 1 : 10.50.0.4 }
              }
              chain vip-10.50.0.101 {
                dnat to jhash saddr mod 1024 map { …
              }
              chain refuse {
                meta l4proto 6 reject with tcp reset
                reject with icmp port-unreachable
              }
              chain mangle {
                type filter hook prerouting priority -150; policy accept;
                socket transparent 1 meta mark set 0x1
                ip daddr @empty ct state & 0x8 != 0 goto refuse
              }
              chain translate {
                type nat hook prerouting priority -100; policy accept;
                ip daddr vmap @vips
              }
              chain untranslated {
                type filter hook forward priority 0; policy accept;
                ip daddr @served drop
              }
              chain hairpins {
                type nat hook postrouting priority 100; policy accept;
                ct status & 0x20 != 0 ip saddr . ip daddr @hairpin snat to 10.50.0.1
              }
            }
        "#]]
        .assert_eq(&abbreviate_buckets(&build_table(&spec, &backends).to_string()));
    }

    #[test]
    fn connections_end_when_a_task_or_a_permission_goes_and_not_when_one_comes() {
        let ip = |last| Ipv4Addr::new(10, 50, 0, last);
        let set = |tasks: &[u8]| tasks.iter().map(|last| ip(*last)).collect::<BTreeSet<_>>();
        let of = |backends: &[u8], draining: &[u8], closed: &[u8]| Backends {
            vips: vec![Vip {
                address: ip(100),
                backends: set(backends),
                draining: set(draining),
                closed: set(closed),
                affinity: false,
                split: None,
                ports: None,
                task_ports: BTreeMap::new(),
            }],
            ..Backends::default()
        };
        let before = of(&[2, 3], &[4], &[]);
        for (now, ends) in [
            (of(&[2, 3], &[4], &[]), false),
            (of(&[2, 3, 5], &[4], &[]), false),
            (of(&[2, 3, 4], &[], &[]), false),
            (of(&[2], &[3, 4], &[]), false),
            (of(&[2], &[3, 4], &[3]), true),
            (of(&[2], &[4], &[]), true),
            (of(&[2, 3], &[], &[]), true),
            (of(&[2, 3], &[4], &[4]), true),
            (Backends::default(), true),
        ] {
            assert_eq!(revokes_connections(&before, &now), ends, "{now:?}");
        }
        assert!(!revokes_connections(&Backends::default(), &before), "a service that is new");
        let outdated = Backends { outdated: true, ..before.clone() };
        assert!(revokes_connections(&outdated, &before), "those that were left alone");
        let other = Policy { isolated: true, ..Policy::default() };
        assert!(revokes_connections(&before, &Backends { policy: other, ..before.clone() }));
    }
}
