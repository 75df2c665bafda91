//! The node-local network, for containers that need DNS and egress but belong to no service. It is in no table, so
//! it needs no managers and has neither names nor routes to other nodes. It exists only while it has sandboxes.

use std::{net::Ipv4Addr, path::PathBuf};

use super::{Call, Error, Overlay};
use crate::table::{Network, NetworkId};

/// The prefix of the names of its sandboxes.
pub(super) const SANDBOX_PREFIX: &str = "local-";
/// Link-local, next to the uplinks' pool: address pools cannot contain it, and routers do not forward it.
const SUBNET: Ipv4Addr = Ipv4Addr::new(169, 254, 160, 0);
const PREFIX_LEN: u8 = 22;
/// Small enough for any VPN that the host may use.
const MTU: u16 = 1280;

/// A sandbox on the node-local network. Dropping it removes the sandbox in the background.
#[derive(Debug)]
pub struct LocalSandbox {
    /// Where its namespace is pinned.
    pub netns: PathBuf,
    /// Its address.
    pub address: Ipv4Addr,
    _guard: DetachGuard,
}

#[derive(Debug)]
struct DetachGuard {
    overlay: Overlay,
    name: String,
    runtime: tokio::runtime::Handle,
}

impl Overlay {
    /// Creates a sandbox on the node-local network, isolated from all others. `id` is never reused on this node. The
    /// sandbox does not survive a restart of the overlay.
    pub async fn attach_local(&self, id: &str) -> Result<LocalSandbox, Error> {
        let name = format!("{SANDBOX_PREFIX}{id}");
        // Created first, so that it also cleans up after an error or a cancellation.
        let guard = DetachGuard {
            overlay: self.clone(),
            name: name.clone(),
            runtime: tokio::runtime::Handle::current(),
        };
        let (joined, address) = self.call(|reply| Call::JoinLocal(name, reply)).await??;
        let netns = joined.netns.clone();
        joined.wait_for_dns().await?;
        Ok(LocalSandbox { netns, address, _guard: guard })
    }
}

impl Drop for DetachGuard {
    fn drop(&mut self) {
        let (overlay, name) = (self.overlay.clone(), std::mem::take(&mut self.name));
        self.runtime.spawn(async move {
            match overlay.detach(&name).await {
                Ok(()) | Err(Error::Stopped) => {}
                Err(error) => tracing::warn!(sandbox = name, %error, "cannot remove the sandbox"),
            }
        });
    }
}

/// The node-local network, if `id` is its number.
pub(super) fn network(id: NetworkId) -> Option<Network> {
    (id == NetworkId::LOCAL).then(|| Network {
        mtu: MTU,
        isolated: true,
        ..Network::new(id, SUBNET, PREFIX_LEN)
    })
}

/// The addresses for sandboxes: all but those of the subnet, the gateway and broadcasts.
pub(super) fn addresses() -> impl Iterator<Item = Ipv4Addr> {
    (2..(1_u32 << (32 - PREFIX_LEN)) - 1).map(|host| (u32::from(SUBNET) + host).into())
}
