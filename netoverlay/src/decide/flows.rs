//! The flow table of a published UDP port, and its eviction policy. Source addresses can be spoofed, so only flows with
//! traffic in both directions are protected from eviction. A source never evicts flows of a source with fewer flows.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
};

/// The limits on the number of flows.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of flows across all clients.
    pub flows: usize,
    /// The maximum number of flows per source address.
    pub per_source: usize,
}

/// A port's flows, each with a value `T`, and their source addresses, each with a value `S`.
#[derive(Debug)]
pub struct Flows<T, S> {
    limits: Limits,
    flows: HashMap<SocketAddr, Flow<T>>,
    sources: HashMap<IpAddr, Source<S>>,
    /// Sources with evictable flows, sorted so that the last has the most flows. Ties go to the oldest flow.
    eviction_order: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    /// The number of flows created so far.
    count: u64,
}

#[derive(Debug)]
struct Flow<T> {
    number: u64,
    value: T,
}

#[derive(Debug, Default)]
struct Source<S> {
    flows: usize,
    /// The client addresses of the evictable flows, keyed by flow number (creation order).
    evictable: BTreeMap<u64, SocketAddr>,
    value: S,
}

impl<S> Source<S> {
    fn eviction_rank(&self, source: IpAddr) -> Option<(usize, Reverse<u64>, IpAddr)> {
        let (first, _) = self.evictable.first_key_value()?;
        Some((self.evictable.len(), Reverse(*first), source))
    }
}

impl<T, S: Default> Flows<T, S> {
    /// A table without flows.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            flows: HashMap::new(),
            sources: HashMap::new(),
            eviction_order: BTreeSet::new(),
            count: 0,
        }
    }

    /// The flow of a client.
    pub fn get(&self, client: SocketAddr) -> Option<&T> {
        self.flows.get(&client).map(|flow| &flow.value)
    }

    /// The number of flows.
    pub fn len(&self) -> usize {
        self.flows.len()
    }

    /// Whether there is no flow.
    pub fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    /// Creates a flow, replacing the client's existing flow. At a limit, evicts an unprotected flow of the same source
    /// or of a source with more unprotected flows. Returns `false` if no flow can be evicted.
    pub fn begin(&mut self, client: SocketAddr, make: impl FnOnce(u64, &S) -> T) -> bool {
        self.remove(client);
        if !self.ensure_capacity(source_of(client)) {
            return false;
        }
        self.count += 1;
        let number = self.count;
        let mut value = None;
        self.update_source(source_of(client), |source| {
            source.flows += 1;
            source.evictable.insert(number, client);
            value = Some(make(number, &source.value));
        });
        self.flows.extend(value.map(|value| (client, Flow { number, value })));
        true
    }

    /// Protects a flow from eviction, once its client has sent something after receiving a response.
    pub fn protect(&mut self, client: SocketAddr) {
        let Some(number) = self.flows.get(&client).map(|flow| flow.number) else { return };
        let is_evictable =
            self.sources.get(&source_of(client)).is_some_and(|source| source.evictable.contains_key(&number));
        if is_evictable {
            self.update_source(source_of(client), |source| {
                source.evictable.remove(&number);
            });
        }
    }

    /// Removes the client's flow if it still has this `number`, meaning that it has not been replaced.
    pub fn remove_flow(&mut self, client: SocketAddr, number: u64) {
        if self.flows.get(&client).is_some_and(|flow| flow.number == number) {
            self.remove(client);
        }
    }

    fn ensure_capacity(&mut self, source: IpAddr) -> bool {
        let source_state = self.sources.get(&source);
        let (flow_count, evictable) =
            source_state.map_or((0, 0), |source_state| (source_state.flows, source_state.evictable.len()));
        let victim = if flow_count >= self.limits.per_source {
            source
        } else if self.flows.len() < self.limits.flows {
            return true;
        } else {
            match self.eviction_order.last() {
                Some((count_max, _, victim)) if *count_max > evictable => *victim,
                Some(_) => source,
                None => return false,
            }
        };
        let oldest = self.sources.get(&victim).and_then(|source| source.evictable.first_key_value());
        let Some(client) = oldest.map(|(_, client)| *client) else { return false };
        self.remove(client);
        true
    }

    fn remove(&mut self, client: SocketAddr) {
        let Some(flow) = self.flows.remove(&client) else { return };
        self.update_source(source_of(client), |source| {
            source.flows -= 1;
            source.evictable.remove(&flow.number);
        });
    }

    /// Applies `change` to a source address's entry, and updates its eviction rank. An entry without flows is removed.
    fn update_source(&mut self, address: IpAddr, change: impl FnOnce(&mut Source<S>)) {
        let source = self.sources.entry(address).or_default();
        let before = source.eviction_rank(address);
        change(source);
        let after = source.eviction_rank(address);
        if source.flows == 0 {
            self.sources.remove(&address);
        }
        if before != after {
            before.map(|rank| self.eviction_order.remove(&rank));
            self.eviction_order.extend(after);
        }
    }
}

/// The source that a client counts against: its IPv4 address, or its IPv6 /64, since one machine can own a whole /64.
fn source_of(client: SocketAddr) -> IpAddr {
    match client.ip() {
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) >> 64 << 64).into()),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Table = Flows<u64, ()>;

    fn table() -> Table {
        Flows::new(Limits { flows: 8, per_source: 4 })
    }

    fn client(source: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([203, 0, 113, source], port))
    }

    fn begin(flows: &mut Table, source: u8, port: u16) -> bool {
        flows.begin(client(source, port), |number, ()| number)
    }

    #[test]
    fn a_flood_from_one_address_takes_nothing_from_others() {
        let mut flows = table();
        for source in 1..=6 {
            assert!(begin(&mut flows, source, 1));
        }
        for port in 1..1000 {
            assert!(begin(&mut flows, 9, port), "it takes its own place");
        }
        assert!((1..=6).all(|source| flows.get(client(source, 1)).is_some()));
        assert_eq!(flows.len(), 8);
        assert!(flows.get(client(9, 999)).is_some() && flows.get(client(9, 997)).is_none());
    }

    #[test]
    fn a_new_client_takes_a_flow_from_the_address_with_the_most() {
        let mut flows = table();
        for source in [1, 2] {
            (1..=4).for_each(|port| assert!(begin(&mut flows, source, port)));
        }
        assert!(begin(&mut flows, 3, 1) && begin(&mut flows, 4, 1));
        assert!(flows.get(client(1, 1)).is_none(), "the oldest of them");
        assert!(flows.get(client(2, 1)).is_none());
        assert_eq!(flows.len(), 8);
    }

    #[test]
    fn forged_addresses_do_not_take_flows_that_go_both_ways_and_leave_room_for_new_ones() {
        let mut flows = table();
        for source in 1..=3 {
            assert!(begin(&mut flows, source, 1));
            flows.protect(client(source, 1));
        }
        for source in 10..=250 {
            assert!(begin(&mut flows, source, 1));
        }
        assert!((1..=3).all(|source| flows.get(client(source, 1)).is_some()));
        assert!(begin(&mut flows, 4, 1), "somebody new is served");
        assert_eq!(flows.len(), 8);
    }

    #[test]
    fn a_table_full_of_answered_flows_takes_no_new_one() {
        let mut flows = table();
        for source in 1..=8 {
            assert!(begin(&mut flows, source, 1));
            flows.protect(client(source, 1));
        }
        assert!(!begin(&mut flows, 9, 1));
        for source in 1..=4 {
            flows.remove_flow(client(source, 1), u64::from(source));
        }
        for port in 1..=4 {
            assert!(begin(&mut flows, 9, port));
            flows.protect(client(9, port));
        }
        flows.remove_flow(client(8, 1), 8);
        assert!(!begin(&mut flows, 9, 5), "one address has no more than its share");
        assert!(begin(&mut flows, 10, 1));
    }

    #[test]
    fn the_end_of_an_earlier_flow_does_not_end_a_later_one() {
        let mut flows = table();
        assert!(begin(&mut flows, 1, 1) && begin(&mut flows, 1, 1));
        flows.remove_flow(client(1, 1), 1);
        assert_eq!(flows.get(client(1, 1)), Some(&2));
        flows.remove_flow(client(1, 1), 2);
        assert!(flows.is_empty() && flows.sources.is_empty() && flows.eviction_order.is_empty());
    }

    proptest! {
        #[test]
        fn the_limits_hold_and_the_counts_agree(steps in proptest::collection::vec((0u8..3, 0u8..6, 0u16..6), 0..200)) {
            let mut flows = table();
            for (step, source, port) in steps {
                let at = client(source, port);
                match step {
                    0 => drop(begin(&mut flows, source, port)),
                    1 => flows.protect(at),
                    _ => if let Some(number) = flows.get(at).copied() { flows.remove_flow(at, number) },
                }
                prop_assert!(flows.len() <= 8);
                prop_assert_eq!(flows.sources.values().map(|source| source.flows).sum::<usize>(), flows.len());
                prop_assert!(flows.sources.values().all(|source| (1..=4).contains(&source.flows)));
                let eviction_order: BTreeSet<_> =
                    flows.sources.iter().filter_map(|(address, source)| source.eviction_rank(*address)).collect();
                prop_assert_eq!(&eviction_order, &flows.eviction_order);
            }
        }
    }
}
