//! The DNAT rules of one virtual IP. They match the port, pick a side of the traffic split, and then one of its tasks.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use super::Vip;
use crate::{
    decide::{balance, policy::protocol_number},
    device::nft::{Elements, Field, Rule, Set, Statement, Table, Target, TargetSelection, Value, Verdict},
};

/// Returns the rules of a virtual IP that has backends, and adds the set that they need to the table.
pub(super) fn add(table: &mut Table, vip: &Vip) -> Vec<Rule> {
    let pick = if vip.affinity { TargetSelection::BySource } else { TargetSelection::RoundRobin };
    let targets = |tasks: &BTreeSet<Ipv4Addr>| -> Vec<IpAddr> {
        let tasks =
            if vip.affinity { balance::assign_buckets(tasks) } else { tasks.iter().copied().collect() };
        tasks.into_iter().map(IpAddr::V4).collect()
    };
    let sides = match &vip.split {
        Some(split)
            if !vip.backends.is_disjoint(&split.canaries) && !vip.backends.is_subset(&split.canaries) =>
        {
            let name = format!("canary-{}", vip.address);
            let numbers = balance::canary_numbers(split.percent).map(|number| vec![Value::Number(number)]);
            let elements = Elements::Keys(numbers.collect());
            table.sets.push(Set { name: name.clone(), key: vec![Field::Mark], elements });
            vec![
                (Some(Statement::PickIn(pick, 100, name)), targets(&(&vip.backends & &split.canaries))),
                (None, targets(&(&vip.backends - &split.canaries))),
            ]
        }
        _ => vec![(None, targets(&vip.backends))],
    };
    let rules = |matches: Vec<Statement>, port: Option<u16>| {
        sides.iter().map(move |(share, tasks)| {
            let dnat = Statement::Dnat(Target::Of(pick, tasks.clone(), port));
            Rule(matches.iter().chain(share).cloned().chain([dnat]).collect())
        })
    };
    let Some(ports) = &vip.ports else { return rules(Vec::new(), None).collect() };
    let mapped = ports.iter().flat_map(|(&(protocol, port), &target)| {
        let protocol = Statement::Is(Field::Protocol, Value::Byte(protocol_number(protocol)));
        rules(vec![protocol, Statement::Is(Field::DestinationPort, Value::Port(port))], Some(target))
    });
    mapped.chain([Rule(vec![Statement::Verdict(Verdict::Goto("refuse".to_owned()))])]).collect()
}
