//! Egress for a network's containers: a veth to the host, and masquerading.
//!
//! The matching host rules are in [`HostRules`](crate::host::HostRules), which must be synced after each change.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use super::{error_context, hashed_link_name};
use crate::device::{
    Error, Result,
    link::{Links, Route},
    netns::Netns,
    nft::{Base, Chain, ChainKind, Family, Field, Hook, Nft, Rule, Statement, Table, Value, priority},
};

/// The name of the uplink veth inside the network's namespace.
const NETWORK_SIDE_LINK: &str = "up0";
/// The name prefix for the host's end of each veth.
pub(crate) const HOST_PREFIX: &str = "ru";
/// The name of the nftables table in the network's namespace.
const NETWORK_SIDE_TABLE: &str = "rswarm_uplink";
/// The address pool for uplinks, allocated in pairs: 169.254.128.0/19, which no cloud provider uses.
pub(crate) const POOL: Ipv4Addr = Ipv4Addr::new(169, 254, 128, 0);
pub(crate) const POOL_PREFIX_LEN: u8 = 19;

/// The veth pair that connects one network's namespace to the host, for egress.
#[derive(Clone, Debug)]
pub struct Uplink {
    /// The host's namespace.
    pub host: Netns,
    /// The network's id, unique on this node: the link is named after it.
    pub id: String,
}

impl Uplink {
    /// Creates or repairs the uplink of the network whose links are `network_links`.
    pub async fn ensure(&self, network_links: &Links, mtu: u32) -> Result<()> {
        self.connect(network_links, mtu, false).await
    }

    /// Creates an uplink for a probe. Its addresses come from the end of the pool, to avoid racing with a daemon.
    pub(crate) async fn ensure_transient(&self, network_links: &Links) -> Result<()> {
        self.connect(network_links, 1280, true).await
    }

    async fn connect(&self, network_links: &Links, mtu: u32, from_end: bool) -> Result<()> {
        let host = Links::open(&self.host)?;
        let name = self.link_name();
        host.ensure_veth(&name, mtu, NETWORK_SIDE_LINK, network_links).await?;
        let (host_end, near_end) = match link_addresses(&host, &name).await? {
            Some(pair) => pair,
            None => self.find_free_address_pair(&host, from_end).await?,
        };
        host.ensure_address(&name, host_end.into(), 31).await?;
        network_links.ensure_address(NETWORK_SIDE_LINK, near_end.into(), 31).await?;
        host.set_up(&name).await?;
        network_links.set_up(NETWORK_SIDE_LINK).await?;
        network_links.ensure_route(&Route::default_via(host_end.into())).await?;

        Nft::open(network_links.netns())?.ensure_table(&masquerade_table(
            NETWORK_SIDE_TABLE,
            Statement::Is(Field::OutputLink, Value::Link(NETWORK_SIDE_LINK.to_owned())),
        ))?;
        Ok(())
    }

    /// Removes the uplink, if it exists. Pass `network_links` if the network remains.
    pub async fn remove(&self, network_links: Option<&Links>) -> Result<()> {
        if let Some(network_links) = network_links {
            Nft::open(network_links.netns())?.remove(Family::Ip, NETWORK_SIDE_TABLE)?;
        }
        Links::open(&self.host)?.delete(&self.link_name()).await
    }

    /// The name of the uplink's veth on the host.
    pub fn link_name(&self) -> String {
        hashed_link_name(HOST_PREFIX, &self.id)
    }

    async fn find_free_address_pair(&self, host: &Links, from_end: bool) -> Result<(Ipv4Addr, Ipv4Addr)> {
        let mut used = BTreeSet::new();
        for link in host.list().await? {
            if is_uplink(&link.name) {
                used.extend(link_addresses(host, &link.name).await?);
            }
        }
        let pairs = 1_u32 << (31 - u32::from(POOL_PREFIX_LEN));
        let address = |number: u32| Ipv4Addr::from(u32::from(POOL) + number);
        (0..pairs)
            .map(|pair| if from_end { pairs - 1 - pair } else { pair })
            .map(|pair| (address(pair * 2), address(pair * 2 + 1)))
            .find(|pair| !used.contains(pair))
            .ok_or_else(|| -> Error {
                error_context("find free addresses for an uplink", &self.host)(
                    std::io::ErrorKind::AddrInUse.into(),
                )
            })
    }
}

pub(crate) fn is_uplink(name: &str) -> bool {
    name.starts_with(HOST_PREFIX) && name.len() == HOST_PREFIX.len() + 13
}

/// The addresses of the uplink whose host end is `name`: the host's, and the network's.
async fn link_addresses(host: &Links, name: &str) -> Result<Option<(Ipv4Addr, Ipv4Addr)>> {
    let addresses = match host.addresses(name).await {
        Err(error) if error.is_missing() => return Ok(None),
        addresses => addresses?,
    };
    Ok(addresses.into_iter().find_map(|(address, prefix_len)| match (address, prefix_len) {
        (IpAddr::V4(address), 31) => Some((address, Ipv4Addr::from(u32::from(address) + 1))),
        _ => None,
    }))
}

pub(crate) fn masquerade_table(name: &str, condition: Statement) -> Table {
    let mut table = Table::new(Family::Ip, name);
    let base = Base::new(ChainKind::Nat, Hook::Postrouting, priority::SRCNAT);
    // The chain name must not be an nft keyword, or a saved ruleset could not be loaded again.
    table.chains.push(Chain::base("outbound", base, vec![Rule(vec![condition, Statement::Masquerade])]));
    table
}
