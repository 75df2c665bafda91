//! The node-local network, for containers that need DNS and egress but belong to no service. It is not part of the
//! overlay table, so it needs no managers, and has no service names or routes to other nodes. It exists only while
//! sandboxes are attached.

use std::{net::Ipv4Addr, path::PathBuf};

use super::{Call, Error, Overlay};
use crate::table::{Network, NetworkId};

/// The name prefix of sandboxes on the node-local network.
pub(super) const SANDBOX_PREFIX: &str = "local-";
/// The node-local network's subnet, adjacent to the uplink pool. It is link-local, so address pools cannot contain it
/// and routers do not forward it.
const SUBNET: Ipv4Addr = Ipv4Addr::new(169, 254, 160, 0);
const PREFIX_LEN: u8 = 22;
/// The node-local network's MTU, small enough for any VPN that the host may use.
const MTU: u16 = 1280;

/// A sandbox on the node-local network. Dropping it removes the sandbox in the background.
#[derive(Debug)]
pub struct LocalSandbox {
    /// The path at which the sandbox's network namespace is bind-mounted.
    pub netns: PathBuf,
    /// The sandbox's address on the node-local network.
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
        // Create the guard before attaching, so that it also cleans up after an error or a cancellation.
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
        let overlay = self.overlay.clone();
        let name = std::mem::take(&mut self.name);
        self.runtime.spawn(async move {
            match overlay.detach(&name).await {
                Ok(()) | Err(Error::Stopped) => {}
                Err(error) => tracing::warn!(sandbox = name, %error, "cannot remove the sandbox"),
            }
        });
    }
}

/// Returns the definition of the node-local network if `id` is `NetworkId::LOCAL`.
pub(super) fn network(id: NetworkId) -> Option<Network> {
    (id == NetworkId::LOCAL).then(|| Network {
        mtu: MTU,
        isolated: true,
        ..Network::new(id, SUBNET, PREFIX_LEN)
    })
}

/// The addresses available to sandboxes: the whole subnet except its network, gateway and broadcast addresses.
pub(super) fn addresses() -> impl Iterator<Item = Ipv4Addr> {
    (2..(1_u32 << (32 - PREFIX_LEN)) - 1).map(|host| (u32::from(SUBNET) + host).into())
}
