//! Detects the host's firewall, determines what it blocks, and suggests the command that allows the traffic.

use std::{fmt, net::IpAddr};

use super::{
    exceptions::{has_legacy_filter, iptables_rules},
    interfaces::{self, Interface},
    run_blocking_in_netns,
};
use crate::{
    decide::packet_filter::{self, Expression, HOOK_FORWARD, HOOK_INPUT, Packet, Table, Verdict},
    device::{
        Result,
        link::{Links, default_source_address},
        netns::Netns,
        nft::Nft,
    },
    network::uplink::{HOST_PREFIX, POOL, POOL_PREFIX_LEN},
    table::Protocol,
};

/// A program that manages packet filter rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum FirewallKind {
    Firewalld,
    Ufw,
    Docker,
    Iptables,
    /// `iptables-legacy`, whose rules are not visible through nftables and so are not evaluated.
    IptablesLegacy,
    Nftables,
}

impl fmt::Display for FirewallKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Firewalld => "firewalld",
            Self::Ufw => "ufw",
            Self::Docker => "Docker",
            Self::Iptables => "iptables",
            Self::IptablesLegacy => "iptables-legacy",
            Self::Nftables => "nftables",
        })
    }
}

/// A finding that the host's firewall blocks some traffic, with the fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedTraffic {
    /// The name of the firewall or chain that blocks the traffic.
    pub blocked_by: String,
    /// The shell command that allows the traffic.
    pub fix: String,
}

/// A snapshot of the host's firewall rules and interfaces.
#[derive(Debug, Clone, Default)]
pub struct Firewall {
    tables: Vec<Table>,
    interfaces: Vec<Interface>,
    /// The source addresses of the default routes.
    default_sources: Vec<IpAddr>,
    has_legacy: bool,
}

impl Firewall {
    /// Reads the rules of the calling thread's namespace.
    pub async fn inspect() -> Result<Self> {
        Self::read(&Netns::current()?).await
    }

    /// Reads the rules of `host`.
    pub async fn read(host: &Netns) -> Result<Self> {
        let interfaces = interfaces::list(&Links::open(host)?).await?;
        run_blocking_in_netns(host, |host| {
            let nft = Nft::open(host)?;
            let mut tables = nft.rules()?;
            tables.retain(|table| !table.name.starts_with("rswarm"));
            nft.read_sets(&mut tables)?;
            let outward = [true, false].into_iter().flat_map(default_source_address).collect();
            Ok(Self { tables, interfaces, default_sources: outward, has_legacy: has_legacy_filter() })
        })
        .await
    }

    /// The programs whose rules filter incoming or forwarded packets.
    pub fn kinds(&self) -> Vec<FirewallKind> {
        let mut kinds = Vec::new();
        for table in &self.tables {
            let has_docker = table.name.starts_with("docker") || table.chains.contains_key("DOCKER-USER");
            kinds.extend(has_docker.then_some(FirewallKind::Docker));
            for (name, chain) in &table.chains {
                let filters = !chain.is_nat && (chain.drops_by_default || !chain.rules.is_empty());
                if filters
                    && (chain.hook == Some(HOOK_INPUT) || (chain.hook == Some(HOOK_FORWARD) && !has_docker))
                {
                    kinds.push(firewall_kind(table, name));
                }
            }
        }
        kinds.extend(self.has_legacy.then_some(FirewallKind::IptablesLegacy));
        kinds.sort_unstable();
        kinds.dedup();
        kinds
    }

    /// Whether new connections to a host port are blocked. `local` is the address that clients connect to; if it is
    /// `None` or not local (as behind NAT), the port counts as blocked only if every external interface blocks it.
    /// `from` is the client address; if it is `None`, the port counts as blocked only if it is blocked for all clients.
    pub fn blocks_port(
        &self,
        protocol: Protocol,
        port: u16,
        local: Option<IpAddr>,
        from: Option<IpAddr>,
    ) -> Option<BlockedTraffic> {
        let is_ipv6 =
            from.or(local).map_or(self.external_interfaces(false).is_empty(), |address| address.is_ipv6());
        let holder = local.filter(|local| local.is_ipv6() == is_ipv6).and_then(|local| {
            self.interfaces
                .iter()
                .find(|interface| interface.has_address(local))
                .map(|interface| (interface, local))
        });
        let arrivals = holder.map_or_else(|| self.external_interfaces(is_ipv6), |holder| vec![holder]);
        let blocked = arrivals.iter().map(|&(interface, address)| {
            let input = to_filter_interface(interface);
            let destination = Some(address);
            let packet = Packet {
                is_ipv6,
                input,
                output: None,
                source: from,
                destination,
                protocol,
                port,
                is_reply: false,
            };
            packet_filter::blocking_chain(&self.tables, HOOK_INPUT, &packet)
        });
        let (table, chain) = *blocked.collect::<Option<Vec<_>>>()?.first()?;
        let fix = match firewall_kind(table, chain) {
            FirewallKind::Firewalld => {
                // Name the incoming interface's zone. Otherwise `firewall-cmd` may suggest the zone of rswarm's
                // uplinks, which would not open the port.
                let zone = firewalld_zone(table, &arrivals[0].0.link.name);
                let zone = zone.map(|zone| format!(" --zone={zone}")).unwrap_or_default();
                format!(
                    "firewall-cmd --permanent --add-port={port}/{protocol}{zone} && firewall-cmd --reload"
                )
            }
            FirewallKind::Ufw => format!("ufw allow {port}/{protocol}"),
            FirewallKind::Iptables => {
                let program = if is_ipv6 { "ip6tables" } else { "iptables" };
                format!("{program} -I INPUT -p {protocol} --dport {port} -j ACCEPT")
            }
            _ => format!(
                "nft insert rule {} {} {chain} {protocol} dport {port} accept",
                table.family, table.name
            ),
        };
        Some(BlockedTraffic { blocked_by: describe(table, chain), fix })
    }

    /// Checks whether containers' connections to `destination` (`None` for any), or their replies, are blocked on every
    /// external interface. Returns `None` if they are not, or if the host has no uplink.
    pub fn blocks_egress(
        &self,
        protocol: Protocol,
        port: u16,
        destination: Option<IpAddr>,
    ) -> Option<BlockedTraffic> {
        let uplink = to_filter_interface(self.interfaces.iter().find(|interface| interface.is_uplink())?);
        let container = Some(IpAddr::V4((u32::from(POOL) + 1).into()));
        let blocked = self.external_interfaces(false).into_iter().map(|(interface, _)| {
            let request = Packet {
                is_ipv6: false,
                input: uplink.clone(),
                output: Some(to_filter_interface(interface)),
                source: container,
                destination,
                protocol,
                port,
                is_reply: false,
            };
            let reply = Packet {
                input: to_filter_interface(interface),
                output: Some(uplink.clone()),
                source: destination,
                destination: container,
                is_reply: true,
                ..request.clone()
            };
            [request, reply]
                .iter()
                .find_map(|packet| packet_filter::blocking_chain(&self.tables, HOOK_FORWARD, packet))
        });
        let (table, chain) = *blocked.collect::<Option<Vec<_>>>()?.first()?;
        let fix = match firewall_kind(table, chain) {
            FirewallKind::Firewalld => {
                format!("firewall-cmd --zone=trusted --change-interface={HOST_PREFIX}+")
            }
            FirewallKind::Ufw => {
                format!("ufw route prepend allow in on {HOST_PREFIX}+ from {POOL}/{POOL_PREFIX_LEN}")
            }
            FirewallKind::Iptables => iptables_egress_fix("iptables"),
            _ => {
                let insert = format!("nft insert rule {} {} {chain}", table.family, table.name);
                format!(
                    "{insert} 'iifname \"{HOST_PREFIX}*\" ip saddr {POOL}/{POOL_PREFIX_LEN} accept' && \
                     {insert} 'oifname \"{HOST_PREFIX}*\" ct state established,related accept'"
                )
            }
        };
        Some(BlockedTraffic { blocked_by: describe(table, chain), fix })
    }

    /// Whether the rules of `iptables-legacy` are in use, whose changes the kernel does not announce.
    pub(super) fn has_legacy(&self) -> bool {
        self.has_legacy
    }

    /// The interfaces on which other machines can reach the host, each with one address of the family. Bridges without
    /// the default route are excluded, because they lead to local containers or VMs.
    fn external_interfaces(&self, is_ipv6: bool) -> Vec<(&Interface, IpAddr)> {
        let is_usable = |address: &IpAddr| match address {
            IpAddr::V4(address) => !is_ipv6 && !address.is_loopback(),
            IpAddr::V6(address) => is_ipv6 && !address.is_loopback() && !address.is_unicast_link_local(),
        };
        let external = self.interfaces.iter().filter(|interface| {
            let is_outward = self.default_sources.iter().any(|address| interface.has_address(*address));
            interface.link.name != "lo"
                && !interface.is_uplink()
                && (interface.link.kind != "bridge" || is_outward)
        });
        external
            .filter_map(|interface| {
                Some((interface, interface.addresses.iter().map(|entry| entry.0).find(is_usable)?))
            })
            .collect()
    }
}

/// The commands that accept containers' traffic ahead of all other iptables rules.
pub(super) fn iptables_egress_fix(program: &str) -> String {
    // Omit the comment tag, so that the daemon does not treat these rules as its own and move them.
    iptables_rules().map(|rule| format!("{program} -I FORWARD {rule} -j ACCEPT")).join(" && ")
}

/// The zone of an interface: the target of the first dispatch rule that names it, or that has no condition.
fn firewalld_zone<'a>(table: &'a Table, interface: &str) -> Option<&'a str> {
    let dispatch =
        ["filter_INPUT_ZONES", "filter_INPUT_POLICIES"].iter().find_map(|name| table.chains.get(*name))?;
    dispatch.rules.iter().find_map(|rule| {
        let (Expression::Verdict(Verdict::Goto(target) | Verdict::Jump(target)), conditions) = rule.split_last()? else {
            return None;
        };
        let matches_interface = |condition: &Expression| {
            matches!(condition, Expression::Compare { value, .. } if value.split(|byte| *byte == 0).next() == Some(interface.as_bytes()))
        };
        let zone = target.strip_prefix("filter_IN_").filter(|zone| !zone.starts_with("policy_"))?;
        (conditions.is_empty() || conditions.iter().any(matches_interface)).then_some(zone)
    })
}

fn firewall_kind(table: &Table, chain: &str) -> FirewallKind {
    let has_ufw = ["ufw-user-input", "ufw6-user-input"].iter().any(|name| table.chains.contains_key(*name));
    match (table.name.as_str(), chain) {
        ("firewalld", _) => FirewallKind::Firewalld,
        ("filter", "INPUT" | "FORWARD") if has_ufw => FirewallKind::Ufw,
        ("filter", "INPUT" | "FORWARD") if table.family != "inet" => FirewallKind::Iptables,
        _ => FirewallKind::Nftables,
    }
}

fn describe(table: &Table, chain: &str) -> String {
    match firewall_kind(table, chain) {
        FirewallKind::Iptables => format!("iptables chain {chain}"),
        FirewallKind::Nftables => format!("nftables chain {chain} of table {} {}", table.family, table.name),
        kind => kind.to_string(),
    }
}

fn to_filter_interface(interface: &Interface) -> packet_filter::Interface {
    packet_filter::Interface { index: interface.link.index, name: interface.link.name.clone() }
}
