//! A container's network namespace: its loopback, its settings, and the path to its DNS server.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket},
    path::{Path, PathBuf},
};

use super::{delete_conntrack_entries_to, error_context, remove_with_links};
use crate::decide::names::DNS_SERVER;
use crate::device::{
    Result,
    conntrack::{TCP, UDP},
    link::Links,
    netns::Netns,
    nft::{
        Base, Chain, ChainKind, Family, Field, Hook, Nft, Rule, Ruleset, Statement, Table, Target, Value,
        Verdict, priority,
    },
};

/// The table that redirects DNS queries to our sockets.
const DNS_TABLE: &str = "rswarm_dns";

/// The table that gives a container with several addresses the appearance of one.
const ONE_ADDRESS_TABLE: &str = "rswarm_address";

/// A container's network namespace. Without an attachment it has the loopback only.
#[derive(Clone, Debug)]
pub struct Sandbox {
    id: String,
    netns_path: PathBuf,
    netns: Netns,
    links: Links,
}

/// The sockets on which a container's DNS queries arrive, bound inside its namespace, nonblocking.
#[derive(Debug)]
pub struct DnsSockets {
    /// For queries over UDP.
    pub udp: UdpSocket,
    /// For queries over TCP.
    pub tcp: TcpListener,
}

impl Sandbox {
    /// Creates the namespace of container `id` pinned at `pin`, or adopts an existing one. `id` must never be reused
    /// on this node, because links are named after it.
    pub async fn open_or_create(id: &str, pin: &Path) -> Result<Self> {
        let netns = Netns::open_or_create_with_sysctls(
            pin,
            &[
                ("net/ipv4/ping_group_range", &format!("0 {}", max_mapped_gid())),
                ("net/ipv4/ip_unprivileged_port_start", "0"),
            ],
        )?;
        let links = Links::open(&netns)?;
        links.set_up("lo").await?;
        Ok(Self { id: id.to_owned(), netns_path: pin.to_owned(), netns, links })
    }

    /// Removes the namespace pinned at `pin` and all its links, if it exists.
    pub async fn remove(pin: &Path) -> Result<()> {
        // Delete the veths explicitly, so that a hung process cannot hold link names that the next container may need.
        remove_with_links(pin, |link| link.kind == "veth").await
    }

    /// The container's id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The path at which the container's network namespace is bind-mounted.
    pub fn netns_path(&self) -> &Path {
        &self.netns_path
    }

    /// The container's network namespace.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// The handle for managing links in the container's namespace.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Lets a process that binds to the first of `addresses` use all networks: connections to the others are translated
    /// to it, and its own connections leave with the address of their link.
    pub fn merge_addresses(&self, addresses: &[Ipv4Addr]) -> Result<()> {
        let [first, _, ..] = *addresses else { return Ok(()) };
        let mut incoming = Vec::new();
        let mut outgoing = Vec::new();
        for (number, &address) in addresses.iter().enumerate().skip(1) {
            incoming.push(Rule(vec![
                Statement::Is(Field::IpDestination, Value::Address(address.into())),
                Statement::Dnat(Target::One(first.into(), None)),
            ]));
            outgoing.push(Rule(vec![
                Statement::Is(Field::OutputLink, Value::Link(Self::link_name(number))),
                Statement::Is(Field::IpSource, Value::Address(first.into())),
                Statement::Snat(address.into()),
            ]));
        }

        let nat = |hook, priority| Base::new(ChainKind::Nat, hook, priority);
        let mut table = Table::new(Family::Ip, ONE_ADDRESS_TABLE);
        table.chains.push(Chain::base("own", nat(Hook::Output, priority::DSTNAT), incoming.clone()));
        // A UDP socket that is bound to all addresses replies from that of the link, which would not match a translated
        // request. The test of its transparency succeeds only if there is a socket for the packet as it is.
        let has_udp_socket = Rule(vec![
            Statement::Is(Field::Protocol, Value::Byte(UDP)),
            Statement::Is(Field::SocketTransparent, Value::Byte(0)),
            Statement::Verdict(Verdict::Accept),
        ]);
        incoming.insert(0, has_udp_socket);
        table.chains.push(Chain::base("incoming", nat(Hook::Prerouting, priority::DSTNAT), incoming));
        table.chains.push(Chain::base("outgoing", nat(Hook::Postrouting, priority::SRCNAT), outgoing));
        Nft::open(&self.netns)?.replace(&Ruleset { tables: vec![table] })
    }

    /// The name of the link to a container's network with this position.
    pub fn link_name(number: usize) -> String {
        format!("eth{number}")
    }

    /// Opens DNS sockets inside the namespace, and redirects packets for port 53 of [`DNS_SERVER`] to them. Port 53
    /// itself stays free for the container's own DNS server. A repeated call, such as by a new daemon, replaces the
    /// sockets unless the old sockets are passed in `inherited`.
    pub fn open_dns(&self, inherited: Option<DnsSockets>) -> Result<DnsSockets> {
        let is_inherited = inherited.is_some();
        let open = || -> io::Result<DnsSockets> {
            let udp = UdpSocket::bind((DNS_SERVER, 0))?;
            let tcp = TcpListener::bind((DNS_SERVER, 0))?;
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            Ok(DnsSockets { udp, tcp })
        };
        let sockets = match inherited {
            Some(sockets) => sockets,
            None => {
                self.netns.run(open)?.map_err(error_context("open sockets for DNS queries", &self.netns))?
            }
        };
        let port = |address: io::Result<std::net::SocketAddr>| {
            address
                .map(|address| address.port())
                .map_err(error_context("get the port of a socket", &self.netns))
        };
        let table = dns_table(port(sockets.udp.local_addr())?, port(sockets.tcp.local_addr())?);
        let nft = Nft::open(&self.netns)?;
        let had_dns_table = nft.tables()?.contains(&(Family::Ip, DNS_TABLE.to_owned()));
        nft.replace(&Ruleset { tables: vec![table] })?;
        // Deleting conntrack entries scans all namespaces, so skip it for a new namespace, which has no entries.
        if had_dns_table && !is_inherited {
            delete_conntrack_entries_to(&self.netns, DNS_SERVER)?;
        }
        Ok(sockets)
    }
}

/// The highest GID in the contiguous range from 0 that is mapped here. A user namespace may not map all GIDs, and the
/// kernel rejects a range that ends at an unmapped one.
fn max_mapped_gid() -> u32 {
    let map = fs::read_to_string("/proc/self/gid_map").unwrap_or_default();
    parse_max_gid(&map).unwrap_or(0)
}

fn parse_max_gid(map: &str) -> Option<u32> {
    map.lines().find_map(|line| {
        let mut numbers = line.split_whitespace().map(str::parse::<u32>);
        let (first, _, count) = (numbers.next()?.ok()?, numbers.next()?, numbers.next()?.ok()?);
        (first == 0).then(|| count.saturating_sub(1).min(i32::MAX as u32))
    })
}

fn dns_table(udp_port: u16, tcp_port: u16) -> Table {
    let redirect = |protocol, port| {
        let to = SocketAddrV4::new(DNS_SERVER, port);
        Rule(vec![
            Statement::Is(Field::IpDestination, Value::Address(DNS_SERVER.into())),
            Statement::Is(Field::Protocol, Value::Byte(protocol)),
            Statement::Is(Field::DestinationPort, Value::Port(53)),
            Statement::Dnat(Target::One((*to.ip()).into(), Some(to.port()))),
        ])
    };
    let mut table = Table::new(Family::Ip, DNS_TABLE);
    let base = Base::new(ChainKind::Nat, Hook::Output, priority::DSTNAT);
    table.chains.push(Chain::base("queries", base, vec![redirect(UDP, udp_port), redirect(TCP, tcp_port)]));
    table
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn the_last_group_is_that_of_the_user_namespace() {
        assert_eq!(parse_max_gid("         0          0 4294967295\n"), Some(2_147_483_647));
        assert_eq!(parse_max_gid("0 1000 1\n"), Some(0));
        assert_eq!(parse_max_gid("1 100000 65535\n0 1000 2"), Some(1));
        assert_eq!(parse_max_gid("nonsense"), None);
    }

    #[test]
    fn dns_queries_are_redirected_to_the_sockets() {
        expect![[r#"
            table ip rswarm_dns {
              chain queries {
                type nat hook output priority -100; policy accept;
                ip daddr 127.0.0.11 meta l4proto 17 th dport 53 dnat to 127.0.0.11:1053
                ip daddr 127.0.0.11 meta l4proto 6 th dport 53 dnat to 127.0.0.11:2053
              }
            }
        "#]]
        .assert_eq(&dns_table(1053, 2053).to_string());
    }
}
