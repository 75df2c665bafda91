//! Selects backends for a new connection, avoiding suspect nodes. This never leaves a service without backends: if
//! all are suspect, all are used.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use crate::table::{Backend, NodeId, PublishedPort};

/// The backends on nodes that are not suspect, or all of them if none would be left, in the same order.
/// `node_of` gives a backend's node.
pub fn usable_backends<B: Clone>(
    backends: &[B],
    suspects: &BTreeSet<NodeId>,
    node_of: impl Fn(&B) -> Option<NodeId>,
) -> Vec<B> {
    let trusted = responsive_backends(backends, suspects, node_of);
    if trusted.is_empty() { backends.to_vec() } else { trusted }
}

/// The draining backends that pending connection attempts can still use: the backends whose nodes are not suspect.
/// An attempt to a suspect node would get no response, so it is redirected when its first packet is retransmitted.
pub fn responsive_backends<B: Clone>(
    draining: &[B],
    suspects: &BTreeSet<NodeId>,
    node_of: impl Fn(&B) -> Option<NodeId>,
) -> Vec<B> {
    let is_responsive = |task: &&B| node_of(task).is_none_or(|node| !suspects.contains(&node));
    draining.iter().filter(is_responsive).cloned().collect()
}

/// The order in which a connection tries its backends: round robin, starting at index `rotation`. Suspect backends come
/// last, because one of them may still respond.
pub fn round_robin_order<B: Clone>(
    backends: &[B],
    rotation: usize,
    suspects: &BTreeSet<NodeId>,
    node_of: impl Fn(&B) -> Option<NodeId>,
) -> Vec<B> {
    let (trusted, suspect): (Vec<B>, Vec<B>) = backends
        .iter()
        .cloned()
        .partition(|backend| node_of(backend).is_none_or(|node| !suspects.contains(&node)));
    let mut order = rotate_list(trusted, rotation);
    order.extend(rotate_list(suspect, rotation));
    order
}

/// The order in which a connection to a published port tries the tasks. With client affinity, the order is derived
/// from the client and task addresses, so all nodes agree without storing state. Otherwise it is round robin. A
/// traffic split picks a side by weight, and the other side is the fallback.
pub fn backend_order(
    port: &PublishedPort,
    client: IpAddr,
    rotation: usize,
    suspects: &BTreeSet<NodeId>,
) -> Vec<Backend> {
    let bucket = port.client_affinity.then(|| client_bucket(client));
    let order = |backends: &[Backend]| {
        let node_of = |backend: &Backend| Some(backend.node.clone());
        let Some(bucket) = bucket else { return round_robin_order(backends, rotation, suspects, node_of) };
        let mut backends = backends.to_vec();
        backends
            .sort_by_key(|backend| Reverse((rendezvous_weight(bucket, backend.address), backend.address)));
        round_robin_order(&backends, 0, suspects, node_of)
    };
    let Some(split) = &port.split else { return order(&port.backends) };
    // Scramble the round-robin counter with Fibonacci hashing. All ports share the counter, so one port may see only
    // every nth value, and the result is evenly distributed for any n.
    let point = bucket.map_or((rotation as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15), |bucket| {
        rendezvous_weight(bucket, Ipv4Addr::UNSPECIFIED)
    });
    let prefers_canary = ((point >> 32) * 100) >> 32 < u64::from(split.percent);
    let (first, second): (Vec<_>, Vec<_>) =
        candidates(port).cloned().partition(|it| split.canaries.contains(&it.address) == prefers_canary);
    let mut backends = [order(&first), order(&second)].concat();
    backends.sort_by_key(|backend| suspects.contains(&backend.node));
    backends
}

/// The backends that a connection to a published port may try: all except a canary at 0%.
pub fn candidates(port: &PublishedPort) -> impl Iterator<Item = &Backend> {
    let standby = port.split.as_ref().filter(|split| split.percent == 0);
    port.backends.iter().filter(move |it| standby.is_none_or(|split| !split.canaries.contains(&it.address)))
}

/// The backends that a connection to a published port may try first.
pub fn preferred_backends(port: &PublishedPort, suspects: &BTreeSet<NodeId>) -> Vec<Backend> {
    let mut usable =
        usable_backends(&Vec::from_iter(candidates(port).cloned()), suspects, |it| Some(it.node.clone()));
    if let Some(split) = port.split.as_ref().filter(|split| split.percent >= 100)
        && usable.iter().any(|it| split.canaries.contains(&it.address))
    {
        usable.retain(|it| split.canaries.contains(&it.address));
    }
    usable
}

/// The values in `0..100` for which a virtual IP's load balancer picks a canary. They are spread over the range, and
/// raising `percent` only adds values.
pub fn canary_buckets(percent: u8) -> impl Iterator<Item = u32> {
    (0..100).filter(move |number| (number * 61 + 50) % 100 < u32::from(percent))
}

fn client_bucket(client: IpAddr) -> u32 {
    match client.to_canonical() {
        IpAddr::V4(client) => u32::from(client),
        // The whole address is hashed, because many clients may share a prefix.
        IpAddr::V6(client) => client.segments().iter().fold(0, |bucket: u32, segment| {
            bucket.rotate_left(5).wrapping_mul(0x9e37_79b1) ^ u32::from(*segment)
        }),
    }
}

/// The number of hash buckets over which clients with affinity are spread.
const AFFINITY_BUCKETS: u32 = 1024;

/// The backend of each bucket, for services with client affinity (rendezvous hashing). A client's bucket depends only
/// on its address, and a bucket's backend only on the set of backends: all nodes agree, nothing is stored, and adding
/// or removing a backend moves only its own buckets.
pub fn assign_buckets(backends: &BTreeSet<Ipv4Addr>) -> Vec<Ipv4Addr> {
    let best = |bucket| {
        backends.iter().copied().max_by_key(|backend| (rendezvous_weight(bucket, *backend), *backend))
    };
    (0..AFFINITY_BUCKETS).filter_map(best).collect()
}

/// A pseudo-random weight that is the same on all nodes (the finalizer of SplitMix64).
fn rendezvous_weight(bucket: u32, backend: Ipv4Addr) -> u64 {
    let mut mixed = u64::from(bucket) << 32 | u64::from(u32::from(backend));
    for (shift, factor) in [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb), (31, 1)] {
        mixed = (mixed ^ mixed >> shift).wrapping_mul(factor);
    }
    mixed
}

fn rotate_list<B>(mut list: Vec<B>, rotation: usize) -> Vec<B> {
    if !list.is_empty() {
        let offset = rotation % list.len();
        list.rotate_left(offset);
    }
    list
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::table::{NetworkId, Protocol};

    fn node(backend: &&str) -> Option<NodeId> {
        Some(NodeId::new(&backend[..1]))
    }

    fn suspects(list: &[&str]) -> BTreeSet<NodeId> {
        list.iter().map(NodeId::new).collect()
    }

    #[test]
    fn suspects_are_omitted() {
        assert_eq!(usable_backends(&["a1", "b1", "b2"], &suspects(&["b"]), node), ["a1"]);
    }

    #[test]
    fn suspicion_never_empties_a_service() {
        assert_eq!(usable_backends(&["a1", "b1"], &suspects(&["a", "b"]), node), ["a1", "b1"]);
    }

    #[test]
    fn removing_a_backend_moves_only_its_own_buckets() {
        let address = |last| Ipv4Addr::new(10, 50, 0, last);
        let five: BTreeSet<_> = (2..7).map(address).collect();
        let before = assign_buckets(&five);
        for backend in &five {
            let share = before.iter().filter(|bucket| *bucket == backend).count();
            assert!((150..260).contains(&share), "{backend} has {share} of 1024 places");
        }
        let four: BTreeSet<_> = five.iter().copied().filter(|backend| *backend != address(4)).collect();
        let moved = |(old, new): (&Ipv4Addr, &Ipv4Addr)| old != new;
        for (old, new) in before.iter().zip(&assign_buckets(&four)).filter(|pair| moved(*pair)) {
            assert_eq!(*old, address(4), "{old} to {new}");
        }
        assert_eq!(assign_buckets(&five), before, "and back, when it is");
        assert_eq!(assign_buckets(&[address(9)].into()), [address(9); 1024]);
        assert!(assign_buckets(&BTreeSet::new()).is_empty());
    }

    #[test]
    fn a_client_of_a_published_port_stays_with_its_task() {
        let backend = |last: u8| Backend {
            node: NodeId::new(format!("n{}", last % 3)),
            address: Ipv4Addr::new(10, 50, 0, last),
        };
        let port = |tasks: &[u8]| PublishedPort {
            port: 8080,
            protocol: Protocol::Tcp,
            service: "web".into(),
            network: NetworkId::new(1).unwrap(),
            target_port: 80,
            target_overrides: Default::default(),
            proxy_protocol: false,
            client_affinity: true,
            backends: tasks.iter().copied().map(backend).collect(),
            host_ip: None,
            split: None,
        };
        let five = port(&[2, 3, 4, 5, 6]);
        let four = port(&[6, 5, 3, 2]);
        let clients: Vec<IpAddr> = (0..=255u8)
            .flat_map(|last| {
                [[192, 0, 2, last].into(), [0x2001, 0xdb8, 0, 0, 0, 0, 0, u16::from(last)].into()]
            })
            .collect();
        let first = |port: &PublishedPort, client: IpAddr, rotation, suspects: &[&str]| {
            let suspects = suspects.iter().map(NodeId::new).collect();
            backend_order(port, client, rotation, &suspects)[0].clone()
        };
        let mut shares = BTreeMap::new();
        for client in clients {
            let stays = first(&five, client, 0, &[]);
            *shares.entry(stays.address).or_insert(0) += 1;
            assert!((1..5).all(|rotation| first(&five, client, rotation, &[]) == stays));
            if let IpAddr::V4(client) = client {
                assert_eq!(first(&five, client.to_ipv6_mapped().into(), 0, &[]), stays);
            }
            let without = first(&four, client, 0, &[]);
            assert!(without == stays || stays == backend(4), "only those of the task that goes move");
            assert_ne!(first(&five, client, 0, &[stays.node.as_str()]).node, stays.node);
        }
        assert!(shares.len() == 5 && shares.values().all(|share| (60..150).contains(share)), "{shares:?}");
    }

    #[test]
    fn draining_backends_on_suspect_nodes_are_dropped_even_if_none_is_left() {
        assert_eq!(responsive_backends(&["a1", "b1"], &suspects(&["b"]), node), ["a1"]);
        assert!(responsive_backends(&["b1"], &suspects(&["b"]), node).is_empty());
    }

    #[test]
    fn backends_rotate_round_robin_with_suspects_last() {
        let all = ["a1", "b1", "c1"];
        assert_eq!(round_robin_order(&all, 0, &suspects(&[]), node), ["a1", "b1", "c1"]);
        assert_eq!(round_robin_order(&all, 4, &suspects(&[]), node), ["b1", "c1", "a1"]);
        assert_eq!(round_robin_order(&all, 1, &suspects(&["a"]), node), ["c1", "b1", "a1"]);
        assert!(round_robin_order(&[], 3, &suspects(&[]), node).is_empty());
    }
}
