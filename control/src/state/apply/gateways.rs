//! Changes to the addresses of gateways.

use super::Transaction;
use crate::ids::{NetworkId, NodeId};
use crate::state::{StaleProposal, stale_error};
use std::net::Ipv4Addr;

impl Transaction {
    /// Sets a gateway's address. Does not raise the node's or the network's version, so it never conflicts with an
    /// administrator's concurrent change.
    pub(super) fn set_gateway(
        &mut self,
        node: NodeId,
        network: NetworkId,
        address: Option<Ipv4Addr>,
    ) -> Result<(), StaleProposal> {
        self.state.remove_gateway(node, network);
        let Some(address) = address else { return Ok(()) };
        if self.state.node(node).is_none() {
            return stale_error(format!("node {node} is gone"));
        }
        if self.state.network(network).is_none() {
            return stale_error(format!("network {network} is gone"));
        }
        if self.state.address_owner(network, address).is_some() {
            return stale_error(format!("the address {address} was taken"));
        }
        self.state.put_gateway(node, network, address);
        Ok(())
    }
}
