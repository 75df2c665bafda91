//! Tracks nodes whose real address differs from the address in the cluster state, which cannot be updated without a
//! leader. Covers this node, and managers that have reported a new address directly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A node's list of former addresses is cleared when it reaches this size.
const FORMER_ADDRESSES_MAX: usize = 16;
/// For this long after a manager's call, its address counts as in use. Managers call each other every second.
pub const ADDRESS_IN_USE_PERIOD: Duration = Duration::from_secs(2);

/// Address overrides for nodes whose recorded address is out of date.
#[derive(Debug, Default)]
pub struct Addresses {
    own: Option<(String, String)>,
    nodes: Mutex<BTreeMap<String, KnownAddress>>,
}

#[derive(Debug, Default)]
struct KnownAddress {
    /// The address recorded in the cluster state.
    recorded: String,
    current: String,
    former: BTreeSet<String>,
    /// When the node last called from its current address.
    called_at: Option<Instant>,
}

impl KnownAddress {
    fn update_recorded(&mut self, addr: &str) {
        if self.recorded != addr {
            addr.clone_into(&mut self.recorded);
            self.move_to(addr);
        }
    }

    fn move_to(&mut self, addr: &str) {
        if self.current == addr {
            return;
        }
        if self.former.len() >= FORMER_ADDRESSES_MAX {
            self.former.clear();
        }
        let before = std::mem::replace(&mut self.current, addr.to_owned());
        if !before.is_empty() {
            self.former.insert(before);
        }
        self.former.remove(addr);
        self.called_at = None;
    }
}

impl Addresses {
    /// Creates the table for `node`, whose own address is `addr`.
    pub fn for_node(node: &str, addr: &str) -> Self {
        Self { own: Some((node.to_owned(), addr.to_owned())), nodes: Mutex::default() }
    }

    /// This node's own address, if it has one.
    pub fn own_address(&self) -> Option<&str> {
        self.own.as_ref().map(|(_, addr)| addr.as_str())
    }

    /// Whether `node` is this node.
    pub fn is_own(&self, node: &str) -> bool {
        self.own.as_ref().is_some_and(|(own, _)| own == node)
    }

    /// Notes the address that the cluster state records for a node.
    pub fn set_recorded(&self, node: &str, addr: &str) {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.entry(node.to_owned()).or_default().update_recorded(addr);
    }

    /// Records that a node is now at `new_addr`, although the cluster state has `recorded_addr`. The override lasts
    /// until the cluster state records another address.
    pub fn record_move(&self, node: &str, recorded_addr: &str, new_addr: &str) {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let record = nodes.entry(node.to_owned()).or_default();
        record.update_recorded(recorded_addr);
        record.move_to(new_addr);
    }

    /// Like [`Self::record_move`], for a call in which a manager states its address. Returns `false` if that manager is
    /// still calling from another address, so that the caller must be a clone.
    pub fn record_call(&self, node: &str, recorded_addr: &str, stated_addr: &str) -> bool {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let record = nodes.entry(node.to_owned()).or_default();
        record.update_recorded(recorded_addr);
        let is_in_use = record.called_at.is_some_and(|at| at.elapsed() < ADDRESS_IN_USE_PERIOD);
        if is_in_use && record.current != stated_addr {
            return false;
        }
        record.move_to(stated_addr);
        record.called_at = Some(Instant::now());
        true
    }

    /// The number of other managers that have reached this one within `period`.
    pub fn recent_callers(&self, period: Duration) -> usize {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.values().filter_map(|record| record.called_at).filter(|at| at.elapsed() < period).count()
    }

    /// The address to dial for a node, given the possibly outdated address `known_addr`.
    pub fn current_address(&self, node: &str, known_addr: &str) -> String {
        if let Some((_, addr)) = self.own.as_ref().filter(|(own, _)| own == node) {
            return addr.clone();
        }
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        match nodes.get(node) {
            Some(record) if record.former.contains(known_addr) => record.current.clone(),
            _ => known_addr.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "10.0.0.2:2377";
    const NEW: &str = "10.0.1.2:2377";

    #[test]
    fn a_node_is_dialed_at_its_announced_address_until_the_cluster_records_a_newer_one() {
        let addresses = Addresses::for_node("me", "10.0.1.1:2377");
        assert_eq!(addresses.current_address("other", OLD), OLD);
        addresses.record_move("other", OLD, NEW);
        assert_eq!(addresses.current_address("other", OLD), NEW);
        assert_eq!(
            addresses.current_address("other", "10.0.2.2:2377"),
            "10.0.2.2:2377",
            "nobody said that it has left that"
        );
        assert_eq!(addresses.current_address("me", "10.0.0.1:2377"), "10.0.1.1:2377");
    }

    #[test]
    fn a_stale_manager_does_not_revert_an_address_change() {
        let addresses = Addresses::default();
        addresses.record_move("other", OLD, NEW);
        addresses.set_recorded("other", NEW);
        assert_eq!(addresses.current_address("other", OLD), NEW);
        // Reporting the same address again changes nothing.
        addresses.record_move("other", NEW, NEW);
        addresses.set_recorded("other", NEW);
        assert_eq!(addresses.current_address("other", OLD), NEW);
    }

    #[test]
    fn a_node_may_come_back_to_its_former_address() {
        let addresses = Addresses::default();
        addresses.record_move("other", OLD, NEW);
        addresses.set_recorded("other", NEW);
        addresses.set_recorded("other", OLD);
        assert_eq!([OLD, NEW].map(|named| addresses.current_address("other", named)), [OLD, OLD]);
    }
}
