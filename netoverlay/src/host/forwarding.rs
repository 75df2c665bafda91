//! IP forwarding and masquerading for the uplinks, without making the host a router.
//!
//! The host-wide `net.ipv4.ip_forward` is left to the administrator and other programs. While it is off, rswarm enables
//! forwarding per interface, and a filter forwards only replies to the uplinks from those interfaces. rswarm marks the
//! interfaces with the sysctl value 2, which the kernel treats like 1. When Docker, libvirt or a VPN turns on the
//! host-wide setting, the kernel overwrites all marks with 1, and the filter stops applying.
//!
//! All functions block.

use super::interfaces::Interface;
use crate::{
    decide::packet_filter,
    device::{
        Result,
        netns::Netns,
        nft::{
            Base, Chain, ChainKind, Family, Field, Hook, Nft, Rule, Ruleset, Statement, Table, Value,
            Verdict, ct, priority,
        },
    },
    network::uplink::{POOL, POOL_PREFIX_LEN, masquerade_table},
};

const TABLE: &str = "rswarm";
/// An empty nftables table that older versions created to record that they had enabled host-wide forwarding.
const LEGACY_FORWARDING_MARKER_TABLE: &str = "rswarm_forward_was_off";
const IP_FORWARD_SYSCTL: &str = "net/ipv4/ip_forward";
const OWN_FORWARDING_VALUE: &str = "2";

/// Enables forwarding while there are uplinks, and undoes that when there are none. `inherited` records that an older
/// version enabled host-wide forwarding, and survives a ruleset flush.
pub(super) fn sync(
    host: &Netns,
    nft: &Nft,
    tables: &[packet_filter::Table],
    interfaces: &[Interface],
    inherited: &mut bool,
) -> Result<()> {
    let find = |name: &str| tables.iter().find(|table| table.family == "ip" && table.name == name);
    let is_wanted = interfaces.iter().any(Interface::is_uplink);
    let is_recorded = find(LEGACY_FORWARDING_MARKER_TABLE).is_some();
    *inherited = (*inherited || is_recorded) && host.sysctl(IP_FORWARD_SYSCTL)? != "0";
    let has_virtual_interfaces =
        interfaces.iter().any(|interface| interface.is_external() && !is_physical(interface));
    if *inherited && !has_virtual_interfaces {
        *inherited = false;
        if !has_foreign_nat(tables) {
            host.set_sysctls(&[(IP_FORWARD_SYSCTL, "0")])?;
        }
    }
    *inherited &= is_wanted;
    match (is_recorded, *inherited) {
        (true, false) => nft.remove(Family::Ip, LEGACY_FORWARDING_MARKER_TABLE)?,
        (false, true) => {
            nft.replace(&Ruleset { tables: vec![Table::new(Family::Ip, LEGACY_FORWARDING_MARKER_TABLE)] })?
        }
        _ => {}
    }

    let is_off = host.sysctl(IP_FORWARD_SYSCTL)? == "0";
    let mut marked = Vec::new();
    for interface in interfaces {
        let is_needed = is_wanted && is_off && (interface.is_external() || interface.is_uplink());
        match ignore_missing(host.sysctl(&forwarding_sysctl(interface)))?.as_deref() {
            Some(OWN_FORWARDING_VALUE) if is_off => marked.push(interface),
            // Undo a race: rswarm wrote its marker value just as another program enabled host-wide forwarding.
            Some(OWN_FORWARDING_VALUE) => {
                ignore_missing(host.set_sysctls(&[(&forwarding_sysctl(interface), "1")]))?;
            }
            Some("0") if is_needed => marked.push(interface),
            _ => {}
        }
    }
    // The filter is installed before forwarding is enabled, and stays until it is disabled.
    if is_wanted {
        let guard =
            if *inherited { drop_rules_between_physical(interfaces) } else { drop_rules_for_marked(&marked) };
        ensure_table(nft, build_table(guard), find(TABLE))?;
    }
    for interface in marked {
        ignore_missing(host.set_sysctls(&[(
            &forwarding_sysctl(interface),
            if is_wanted { OWN_FORWARDING_VALUE } else { "0" },
        )]))?;
    }
    if !is_wanted && find(TABLE).is_some() {
        nft.remove(Family::Ip, TABLE)?;
    }
    Ok(())
}

fn forwarding_sysctl(interface: &Interface) -> String {
    format!("net/ipv4/conf/{}/forwarding", interface.link.name)
}

/// Converts a not-found error to `None`, because an interface can disappear at any time.
fn ignore_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_missing() => Ok(None),
        result => result.map(Some),
    }
}

/// Whether the interface leads to one of the host's networks, rather than to containers, virtual machines or a VPN.
fn is_physical(interface: &Interface) -> bool {
    matches!(interface.link.kind.as_str(), "" | "veth" | "vlan" | "bond" | "macvlan" | "ipvlan")
}

/// Whether another program translates addresses, which suggests that the host is meant to route.
fn has_foreign_nat(tables: &[packet_filter::Table]) -> bool {
    let foreign = tables.iter().filter(|table| table.name != TABLE);
    foreign.flat_map(|table| table.chains.values()).any(|chain| chain.is_nat && !chain.rules.is_empty())
}

/// Rules that drop other forwarded traffic from the interfaces that rswarm marked for forwarding.
fn drop_rules_for_marked(marked: &[&Interface]) -> Vec<Rule> {
    let rule = |interface: &&Interface| {
        let name = || Value::Link(interface.link.name.clone());
        let mut rule = vec![Statement::Is(Field::InputLink, name())];
        // Exempt traffic within a bridge: with br_netfilter, frames between its ports also pass the forward hook.
        rule.extend((interface.link.kind == "bridge").then(|| Statement::IsNot(Field::OutputLink, name())));
        rule.push(Statement::Verdict(Verdict::Drop));
        Rule(rule)
    };
    marked.iter().filter(|interface| !interface.is_uplink()).map(rule).collect()
}

/// Rules that drop traffic between physical interfaces. Needed when an older version enabled host-wide forwarding,
/// which must stay on because other programs might rely on it by now.
fn drop_rules_between_physical(interfaces: &[Interface]) -> Vec<Rule> {
    let physical = interfaces.iter().filter(|interface| interface.is_external() && is_physical(interface));
    let names: Vec<Value> = physical.map(|interface| Value::Link(interface.link.name.clone())).collect();
    let pairs =
        names.iter().flat_map(|from| names.iter().filter(move |to| *to != from).map(move |to| (from, to)));
    let rule = |(from, to): (&Value, &Value)| {
        Rule(vec![
            Statement::Is(Field::InputLink, from.clone()),
            Statement::Is(Field::OutputLink, to.clone()),
            Statement::Verdict(Verdict::Drop),
        ])
    };
    pairs.map(rule).collect()
}

fn build_table(mut guard: Vec<Rule>) -> Table {
    let mut table = masquerade_table(TABLE, Statement::Within(Field::IpSource, POOL.into(), POOL_PREFIX_LEN));
    if !guard.is_empty() {
        let is_reply = Statement::AnyBitSet(Field::CtState, ct::ESTABLISHED | ct::RELATED);
        // Accept established traffic only toward the uplinks, so that other connections that slipped through during a
        // ruleset flush are cut off.
        let to_uplink = Statement::Within(Field::IpDestination, POOL.into(), POOL_PREFIX_LEN);
        guard.insert(0, Rule(vec![to_uplink, is_reply, Statement::Verdict(Verdict::Accept)]));
        let base = Base::new(ChainKind::Filter, Hook::Forward, priority::FILTER);
        table.chains.push(Chain::base("not_a_router", base, guard));
    }
    table
}

/// Installs the table unless it is already up to date. Also compares rule counts, because flushing a table removes its
/// rules but keeps its fingerprint.
fn ensure_table(nft: &Nft, table: Table, present: Option<&packet_filter::Table>) -> Result<()> {
    let has_rules = |chain: &Chain| {
        present
            .and_then(|table| table.chains.get(&chain.name))
            .is_some_and(|installed| installed.rules.len() == chain.rules.len())
    };
    if table.chains.iter().all(has_rules) {
        nft.ensure_table(&table).map(drop)
    } else {
        nft.replace(&Ruleset { tables: vec![table] })
    }
}
