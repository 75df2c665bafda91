//! The DNAT rules of one virtual IP. They match the port, choose between canary and stable tasks, and then pick a task.

use std::{
    collections::{BTreeMap, BTreeSet},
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
    if let Some(ports) = vip.ports.as_ref().filter(|_| !vip.task_ports.is_empty()) {
        let keys: BTreeSet<_> = vip.task_ports.values().chain([ports]).flat_map(|it| it.keys()).collect();
        let mut rules = Vec::new();
        for &(protocol, port) in keys {
            let mut groups: BTreeMap<u16, BTreeSet<Ipv4Addr>> = BTreeMap::new();
            for &task in &vip.backends {
                if let Some(target) = vip.ports_of(task).and_then(|it| it.get(&(protocol, port))) {
                    groups.entry(*target).or_default().insert(task);
                }
            }
            // Emit one rule per container port. Each matches `count / remaining` of the connections that reach it, so
            // all tasks get an equal share.
            let mut remaining: u32 = groups.values().map(|tasks| tasks.len() as u32).sum();
            for (target, tasks) in groups {
                let count = tasks.len() as u32;
                let mut rule = vec![
                    Statement::Is(Field::Protocol, Value::Byte(protocol_number(protocol))),
                    Statement::Is(Field::DestinationPort, Value::Port(port)),
                ];
                if count < remaining {
                    let name = format!("share-{}-{protocol}-{port}-{target}", vip.address);
                    let elements = Elements::Keys((0..count).map(|it| vec![Value::Number(it)]).collect());
                    table.sets.push(Set { name: name.clone(), key: vec![Field::Mark], elements });
                    rule.push(Statement::SelectionInSet(pick, remaining, name));
                }
                rule.push(Statement::Dnat(Target::OneOf(pick, targets(&tasks), Some(target))));
                rules.push(Rule(rule));
                remaining -= count;
            }
        }
        rules.push(refuse_rule());
        return rules;
    }
    let sides = match &vip.split {
        Some(split)
            if !vip.backends.is_disjoint(&split.canaries) && !vip.backends.is_subset(&split.canaries) =>
        {
            let name = format!("canary-{}", vip.address);
            let numbers = balance::canary_buckets(split.percent).map(|number| vec![Value::Number(number)]);
            let elements = Elements::Keys(numbers.collect());
            table.sets.push(Set { name: name.clone(), key: vec![Field::Mark], elements });
            vec![
                (
                    Some(Statement::SelectionInSet(pick, 100, name)),
                    targets(&(&vip.backends & &split.canaries)),
                ),
                (None, targets(&(&vip.backends - &split.canaries))),
            ]
        }
        _ => vec![(None, targets(&vip.backends))],
    };
    let rules = |matches: Vec<Statement>, port: Option<u16>| {
        sides.iter().map(move |(share, tasks)| {
            let dnat = Statement::Dnat(Target::OneOf(pick, tasks.clone(), port));
            Rule(matches.iter().chain(share).cloned().chain([dnat]).collect())
        })
    };
    let Some(ports) = &vip.ports else { return rules(Vec::new(), None).collect() };
    let mapped = ports.iter().flat_map(|(&(protocol, port), &target)| {
        let protocol = Statement::Is(Field::Protocol, Value::Byte(protocol_number(protocol)));
        rules(vec![protocol, Statement::Is(Field::DestinationPort, Value::Port(port))], Some(target))
    });
    mapped.chain([refuse_rule()]).collect()
}

fn refuse_rule() -> Rule {
    Rule(vec![Statement::Verdict(Verdict::Goto("refuse".to_owned()))])
}
