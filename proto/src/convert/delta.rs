//! Conversions for endpoint table deltas. Task lists are packed, because there may be many tasks and every node reads
//! them.

use super::{Invalid, OnWire, Problem, choices, field, messages, pair, required};
use crate::v1 as pb;
use bytes::Bytes;
use prost::Message;
use rswarm_control::dispatch::endpoints::{
    DirectoryPart, DiscoverySettings, NetworkAddress, NodeEntry, NodesDelta, PartDelta, SectionDelta,
    ServiceAccess, TaskEntry, TrafficState,
};
use rswarm_control::model::Slot;
use rswarm_control::{NetworkId, NodeId, ServiceId, TaskId};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

choices! { TrafficState = pb::TableStanding { Routed, Serving, Draining } }

messages! {
    NodesDelta = pb::NodesDelta { is_snapshot [whole], upserted [nodes], removed [gone] }
    NodeEntry = pb::TableNode { id, addr, status, without_http, hostname }
    SectionDelta = pb::SectionDelta {
        is_snapshot [whole], network, services, services_gone, upserted_tasks [rows], traffic_changes [turned], rows_gone [gone], challenge_responses, answers_gone
    }
    ServiceAccess = pb::TableService {
        name, aliases, vip, client_affinity, ports, bound_ports, fails_open, discovery, allow_list [allow], legacy_http_routes [http], http_labels,
        http_source, split, is_autoscaled, wake_timeout [wake_timeout_ns], named, run_of, subsets
    }
    DiscoverySettings = pb::table_service::Discovery [unless default] { stack, hostname, domainname, is_ordered }
}

pair!((u64, NodeEntry) = pb::TableNode { number, .. });
pair!((ServiceId, ServiceAccess) = pb::TableService { id, .. });

/// Encodes the delta for one part of the endpoint table (the nodes, one network, or the published ports), as it is sent
/// to all nodes.
pub fn encode_part(chunk: &PartDelta) -> Bytes {
    let payload = match chunk {
        PartDelta::Nodes(delta) => pb::table_part::What::Nodes(delta.into()),
        PartDelta::Section(part, delta) => {
            let part = match part {
                DirectoryPart::Network(network) => Some(network.0),
                DirectoryPart::Nodes | DirectoryPart::Published => None,
            };
            pb::table_part::What::Section(pb::SectionDelta { part, ..delta.into() })
        }
    };
    pb::TablePart { what: Some(payload) }.encode_to_vec().into()
}

/// Decodes the deltas in an endpoint table update, in order.
///
/// # Errors
/// If any delta is invalid.
pub fn decode_parts(delta: &pb::TableUpdate) -> Result<Vec<PartDelta>, Invalid> {
    let read = |(index, bytes): (usize, &Bytes)| {
        decode_part(bytes.clone()).map_err(|error| error.within_field(format_args!("parts[{index}]")))
    };
    delta.parts.iter().enumerate().map(read).collect()
}

/// Decodes what [`encode_part`] has encoded.
///
/// # Errors
/// If the bytes are invalid.
pub fn decode_part(bytes: Bytes) -> Result<PartDelta, Invalid> {
    let part = pb::TablePart::decode(bytes)
        .map_err(|error| Invalid::new("part", Problem::Malformed(error.to_string())))?;
    match required("what", part.what)? {
        pb::table_part::What::Nodes(delta) => field("nodes", delta).map(PartDelta::Nodes),
        pb::table_part::What::Section(delta) => {
            let part = delta
                .part
                .map_or(DirectoryPart::Published, |network| DirectoryPart::Network(NetworkId(network)));
            Ok(PartDelta::Section(part, field("section", delta)?))
        }
    }
}

/// Task rows are encoded in groups, so that shared properties (service, network, state and so on) are sent once.
impl OnWire<Vec<pb::TableRows>> for Vec<(NetworkAddress, TaskEntry)> {
    fn to_wire(&self) -> Vec<pb::TableRows> {
        // Each group also tracks its last address and last slot, for delta encoding.
        let mut groups: BTreeMap<_, (pb::TableRows, u32, u64)> = BTreeMap::new();
        for ((vni, address), row) in self {
            let TaskEntry {
                service,
                slot,
                node,
                traffic_state,
                spec_version,
                fails_startup_probe,
                task,
                exposed_port,
                template,
                primary,
            } = *row;
            let has_id = task != TaskId(0);
            let (slot, is_global) = match slot {
                Slot::Replica(number) => (u64::from(number), false),
                Slot::Node(node) => (node.0, true),
            };
            let (group, last_address, last_slot) = groups
                .entry((
                    service,
                    *vni,
                    traffic_state,
                    is_global,
                    spec_version,
                    fails_startup_probe,
                    has_id,
                    exposed_port,
                    template,
                    primary.is_some(),
                ))
                .or_insert_with(|| {
                    let group = pb::TableRows {
                        service: service.0,
                        vni: *vni,
                        standing: traffic_state.to_wire(),
                        is_global,
                        spec_version,
                        fails_startup_probe,
                        exposed_port: exposed_port.into(),
                        template,
                        ..pb::TableRows::default()
                    };
                    (group, 0, 0)
                });
            group.address_steps.push(address_delta(last_address, *address));
            group.nodes.push(node);
            group.tasks.extend(has_id.then_some(task.0));
            group.primaries.extend(primary.as_ref().map(pb::PrimaryAddress::from));
            group.slot_steps.push(slot.wrapping_sub(std::mem::replace(last_slot, slot)).cast_signed());
        }
        groups.into_values().map(|(group, ..)| group).collect()
    }

    fn from_wire(wire: Vec<pb::TableRows>) -> Result<Self, Invalid> {
        let mut decoded = Self::new();
        for (index, group) in wire.iter().enumerate() {
            decode_rows(group, &mut decoded)
                .map_err(|error| error.within_field(format_args!("[{index}]")))?;
        }
        Ok(decoded)
    }
}

fn decode_rows(group: &pb::TableRows, rows: &mut Vec<(NetworkAddress, TaskEntry)>) -> Result<(), Invalid> {
    let traffic_state = field("standing", group.standing)?;
    let exposed_port = field("exposed_port", group.exposed_port)?;
    let count = group.nodes.len();
    let addresses = group.addresses.len() + group.address_steps.len();
    let slots = group.slots.len() + group.slot_steps.len();
    let has_all_or_none = |length: usize| [0, count].contains(&length);
    if addresses != count
        || slots != count
        || ![group.tasks.len(), group.primaries.len()].into_iter().all(has_all_or_none)
    {
        let problem = "the address, slot, node and task lists differ in length".to_owned();
        return Err(Invalid::new("nodes", Problem::Malformed(problem)));
    }
    rows.reserve(count);
    let steps = group.slot_steps.iter().scan(0u64, |slot, step| {
        *slot = slot.wrapping_add_signed(*step);
        Some(*slot)
    });
    let slots = group.slots.iter().copied().chain(steps);
    let mut tasks = group.tasks.iter().copied();
    let mut primaries = group.primaries.iter();
    for (address, (node, slot)) in network_addresses(group).zip(group.nodes.iter().zip(slots)) {
        let slot = if group.is_global {
            Slot::Node(NodeId(slot))
        } else {
            Slot::Replica(u32::try_from(slot).map_err(|_| {
                Invalid::new("slots", Problem::TooLarge { value: slot, max: u64::from(u32::MAX) })
            })?)
        };
        let service = ServiceId(group.service);
        let spec_version = group.spec_version;
        let fails_startup_probe = group.fails_startup_probe;
        let task = TaskId(tasks.next().unwrap_or_default());
        rows.push((
            address,
            TaskEntry {
                service,
                slot,
                node: *node,
                traffic_state,
                spec_version,
                fails_startup_probe,
                task,
                exposed_port,
                template: group.template,
                primary: field("primaries", primaries.next().copied())?,
            },
        ));
    }
    Ok(())
}

/// Rows whose only change is their state are encoded as just their addresses.
impl OnWire<Vec<pb::TableRows>> for Vec<(NetworkAddress, TrafficState)> {
    fn to_wire(&self) -> Vec<pb::TableRows> {
        let mut groups: BTreeMap<(u32, TrafficState), Vec<Ipv4Addr>> = BTreeMap::new();
        for ((vni, address), traffic_state) in self {
            groups.entry((*vni, *traffic_state)).or_default().push(*address);
        }
        let group = |((vni, traffic_state), addresses): ((u32, TrafficState), Vec<_>)| pb::TableRows {
            vni,
            standing: traffic_state.to_wire(),
            address_steps: address_steps(&addresses),
            ..pb::TableRows::default()
        };
        groups.into_iter().map(group).collect()
    }

    fn from_wire(wire: Vec<pb::TableRows>) -> Result<Self, Invalid> {
        let mut decoded = Self::new();
        for (index, group) in wire.iter().enumerate() {
            let traffic_state: TrafficState = field("standing", group.standing)
                .map_err(|error| error.within_field(format_args!("[{index}]")))?;
            decoded.extend(network_addresses(group).map(|address| (address, traffic_state)));
        }
        Ok(decoded)
    }
}

/// Removed task rows are encoded as just their addresses.
impl OnWire<Vec<pb::TableRows>> for Vec<NetworkAddress> {
    fn to_wire(&self) -> Vec<pb::TableRows> {
        let mut groups: BTreeMap<u32, Vec<Ipv4Addr>> = BTreeMap::new();
        for (vni, address) in self {
            groups.entry(*vni).or_default().push(*address);
        }
        let group = |(vni, addresses): (_, Vec<_>)| pb::TableRows {
            vni,
            address_steps: address_steps(&addresses),
            ..pb::TableRows::default()
        };
        groups.into_iter().map(group).collect()
    }

    fn from_wire(wire: Vec<pb::TableRows>) -> Result<Self, Invalid> {
        Ok(wire.iter().flat_map(network_addresses).collect())
    }
}

fn address_steps(addresses: &[Ipv4Addr]) -> Vec<i32> {
    let mut last = 0;
    addresses.iter().map(|address| address_delta(&mut last, *address)).collect()
}

/// Returns the delta from `last` to this address, and updates `last`.
fn address_delta(last: &mut u32, address: Ipv4Addr) -> i32 {
    let address = u32::from(address);
    address.wrapping_sub(std::mem::replace(last, address)).cast_signed()
}

/// The addresses in a group, which may be listed directly or delta-encoded.
fn network_addresses(group: &pb::TableRows) -> impl Iterator<Item = NetworkAddress> {
    let steps = group.address_steps.iter().scan(0u32, |address, step| {
        *address = address.wrapping_add_signed(*step);
        Some(*address)
    });
    group.addresses.iter().copied().chain(steps).map(|address| (group.vni, Ipv4Addr::from(address)))
}
