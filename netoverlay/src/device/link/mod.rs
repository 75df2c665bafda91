//! Links, addresses, routes and policy rules of one namespace, over route netlink.

mod message;

use std::{
    collections::BTreeMap,
    fmt, io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use tokio::sync::Mutex;

use super::netlink::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, Socket, Writer};
use super::{Error, Result, netns::Netns};

/// The maximum length of a link name, in bytes.
pub const NAME_LEN_MAX: usize = 15;

/// The number of attempts and the initial delay while a namespace that is being torn down still holds a link name.
/// The delay doubles each time, for a total of 2 s.
const NAME_IN_USE_ATTEMPTS: u32 = 11;
const NAME_IN_USE_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A handle for managing the links, addresses and routes of one network namespace. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Links {
    socket: Arc<Mutex<Socket>>,
    netns: Netns,
}

/// A link as reported by the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface index within the network namespace.
    pub index: u32,
    /// The interface name, at most [`NAME_LEN_MAX`] bytes.
    pub name: String,
    /// The MTU, in bytes.
    pub mtu: u32,
    /// Whether the link is administratively up, regardless of carrier.
    pub up: bool,
    /// The link type, such as `veth`, `bridge` or `tun`; empty for physical devices and the loopback.
    pub kind: String,
    /// The index of the bridge to which this link is attached.
    pub controller: Option<u32>,
    /// The interface index of the link's veth peer, valid in the peer's namespace.
    pub peer: Option<u32>,
}

/// A routing table entry.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Route {
    /// Address and prefix length; `None` is the default route (of the gateway's family, else IPv4).
    pub destination: Option<(IpAddr, u8)>,
    /// The next hop.
    pub gateway: Option<IpAddr>,
    /// The outgoing link.
    pub dev: Option<String>,
    /// The routing table ID; `None` means the main table.
    pub table: Option<u32>,
    /// Whether the destination is local to this namespace (`ip route add local …`).
    pub local: bool,
    /// Whether the gateway is treated as directly reachable, even outside the link's subnets.
    pub onlink: bool,
}

/// A routing policy rule.
#[derive(Clone, Debug, Default)]
pub struct Rule<'a> {
    /// Whether the rule applies to IPv6 instead of IPv4.
    pub ipv6: bool,
    /// Rules with lower numbers are tried first.
    pub priority: u32,
    /// Matches only packets with this firewall mark.
    pub mark: Option<u32>,
    /// Matches only packets that arrive on this link.
    pub input_link: Option<&'a str>,
    /// The routing table for matching packets; `None` drops them silently.
    pub table: Option<u32>,
}

impl Route {
    /// A route to `address`/`prefix_len` directly on `dev`.
    pub fn direct(address: IpAddr, prefix_len: u8, dev: &str) -> Self {
        Self { destination: Some((address, prefix_len)), dev: Some(dev.to_owned()), ..Self::default() }
    }

    /// The default route through `gateway`.
    pub fn default_via(gateway: IpAddr) -> Self {
        Self { gateway: Some(gateway), ..Self::default() }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.local {
            f.write_str("local ")?;
        }
        match self.destination {
            Some((address, prefix_len)) => write!(f, "{address}/{prefix_len}")?,
            None => f.write_str("default")?,
        }
        if let Some(gateway) = self.gateway {
            write!(f, " via {gateway}")?;
        }
        if let Some(dev) = &self.dev {
            write!(f, " dev {dev}")?;
        }
        if let Some(table) = self.table {
            write!(f, " table {table}")?;
        }
        Ok(())
    }
}

impl Links {
    /// Opens a netlink socket inside `netns`.
    pub fn open(netns: &Netns) -> Result<Self> {
        Ok(Self {
            socket: Arc::new(Mutex::new(Socket::open(netns, libc::NETLINK_ROUTE)?)),
            netns: netns.clone(),
        })
    }

    /// The namespace these links live in.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// All links of the namespace.
    pub async fn list(&self) -> Result<Vec<Link>> {
        let request = Writer::request(libc::RTM_GETLINK, NLM_F_DUMP, "list links", |w| {
            message::put_link_header(w, 0, None)
        });
        self.query(&request, message::parse_link).await
    }

    /// The link called `name`, if there is one.
    pub async fn find(&self, name: &str) -> Result<Option<Link>> {
        let action = format!("look up link {name}");
        let request =
            Writer::request(libc::RTM_GETLINK, NLM_F_ACK, action, |w| message::put_named_link(w, name));
        match self.query(&request, message::parse_link).await {
            Err(error) if error.is_missing() => Ok(None),
            links => Ok(links?.pop()),
        }
    }

    /// The link called `name`; its absence is an error.
    pub async fn get(&self, name: &str) -> Result<Link> {
        self.find(name).await?.ok_or_else(|| {
            let source = io::Error::from_raw_os_error(libc::ENODEV);
            Error::new(format!("find link {name}"), &self.netns, source)
        })
    }

    /// Creates a veth pair: `name` here, and `peer` directly in `peer_netns`, since moving it later would cost an RCU
    /// grace period. Waits up to 2 s for names held by a namespace that is being torn down.
    pub async fn create_veth(&self, name: &str, mtu: u32, peer: &str, peer_netns: &Netns) -> Result<()> {
        let action = format!("create veth {name} with peer {peer} in {peer_netns}");
        self.create_link(action, |w| message::put_veth(w, name, mtu, peer, peer_netns.as_raw_fd())).await
    }

    /// Creates the veth pair unless it already exists; a link of that name with another peer is replaced.
    /// `peer_links` holds the links of the peer's namespace. Returns whether the pair was created.
    pub async fn ensure_veth(&self, name: &str, mtu: u32, peer: &str, peer_links: &Links) -> Result<bool> {
        if let (Some(local), Some(other)) = (self.find(name).await?, peer_links.find(peer).await?)
            && (local.peer, other.peer) == (Some(other.index), Some(local.index))
        {
            self.ensure_mtu(name, mtu).await?;
            peer_links.ensure_mtu(peer, mtu).await?;
            return Ok(false);
        }
        self.delete(name).await?;
        peer_links.delete(peer).await?;
        self.create_veth(name, mtu, peer, &peer_links.netns).await?;
        Ok(true)
    }

    /// Creates the bridge `name` if it is missing, and brings it up.
    pub async fn ensure_bridge(&self, name: &str) -> Result<()> {
        if self.find(name).await?.is_none_or(|link| link.kind != "bridge") {
            self.create_link(format!("create bridge {name}"), |w| {
                message::put_new_link(w, name, "bridge", |_| ())
            })
            .await?;
        }
        self.set_up(name).await
    }

    /// Creates an unencrypted point-to-point VXLAN device `name` to `remote`, as a baseline for benchmarks.
    pub async fn create_vxlan(&self, name: &str, vni: u32, local: Ipv4Addr, remote: Ipv4Addr) -> Result<()> {
        self.create_link(format!("create vxlan {name}"), |w| message::put_vxlan(w, name, vni, local, remote))
            .await
    }

    /// Makes link `name` a port of `bridge`.
    pub async fn set_bridge(&self, name: &str, bridge: &str) -> Result<()> {
        let bridge = self.get(bridge).await?;
        self.set_attribute(name, "attach", libc::IFLA_MASTER, &bridge.index.to_ne_bytes()).await
    }

    /// Sets the MAC address of link `name`.
    pub async fn set_mac_address(&self, name: &str, address: [u8; 6]) -> Result<()> {
        self.set_attribute(name, "set the MAC address of", libc::IFLA_ADDRESS, &address).await
    }

    /// Moves link `name` into another namespace.
    pub async fn move_to(&self, name: &str, netns: &Netns) -> Result<()> {
        self.set_attribute(name, "move", libc::IFLA_NET_NS_FD, &netns.as_raw_fd().to_ne_bytes()).await
    }

    /// Deletes link `name`, if it exists. Deleting a veth also deletes its peer.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let Some(link) = self.find(name).await? else { return Ok(()) };
        let action = format!("delete link {name}");
        let request = Writer::request(libc::RTM_DELLINK, NLM_F_ACK, &action, |w| {
            message::put_link_header(w, link.index, None)
        });
        // Delete on a blocking thread, because the kernel waits for RCU grace periods, which takes tens of
        // milliseconds.
        let socket = self.socket.clone().lock_owned().await;
        let deleted = tokio::task::spawn_blocking(move || socket.transact(&request)).await;
        ignore_error(deleted.map_err(|error| Error::new(action, &self.netns, error))?, Error::is_missing)
    }

    /// Renames a link. It must be down on kernels before 6.2.
    pub async fn rename(&self, name: &str, new_name: &str) -> Result<()> {
        self.set_attribute(name, "rename", libc::IFLA_IFNAME, new_name.as_bytes()).await
    }

    /// Brings link `name` up.
    pub async fn set_up(&self, name: &str) -> Result<()> {
        self.modify_link(name, "bring up", |w, index| message::put_link_header(w, index, Some(true))).await
    }

    /// Brings link `name` down.
    pub async fn set_down(&self, name: &str) -> Result<()> {
        self.modify_link(name, "bring down", |w, index| message::put_link_header(w, index, Some(false))).await
    }

    /// Sets the MTU of link `name`, in bytes, if it differs.
    pub async fn ensure_mtu(&self, name: &str, mtu: u32) -> Result<()> {
        if self.get(name).await?.mtu == mtu {
            return Ok(());
        }
        self.set_attribute(name, "set the MTU of", libc::IFLA_MTU, &mtu.to_ne_bytes()).await
    }

    /// Sets the maximum number of segments in a GSO packet on link `name`.
    pub async fn set_gso_max_segments(&self, name: &str, segments: u32) -> Result<()> {
        self.set_attribute(name, "set gso_max_segs of", libc::IFLA_GSO_MAX_SEGS, &segments.to_ne_bytes())
            .await
    }

    /// Adds an address to link `name`, unless it is already assigned.
    pub async fn ensure_address(&self, name: &str, address: IpAddr, prefix_len: u8) -> Result<()> {
        let index = self.get(name).await?.index;
        let action = format!("add address {address}/{prefix_len} to link {name}");
        let added = self.change(libc::RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, action, |w| {
            message::put_address(w, index, address, prefix_len)
        });
        ignore_error(added.await, Error::already_exists)
    }

    /// Removes an address from link `name`, if it has it.
    pub async fn remove_address(&self, name: &str, address: IpAddr, prefix_len: u8) -> Result<()> {
        let index = self.get(name).await?.index;
        let action = format!("remove address {address}/{prefix_len} from link {name}");
        let removed = self
            .change(libc::RTM_DELADDR, 0, action, |w| message::put_address(w, index, address, prefix_len));
        ignore_error(removed.await, Error::is_missing)
    }

    /// The addresses of link `name`, with their prefix lengths.
    pub async fn addresses(&self, name: &str) -> Result<Vec<(IpAddr, u8)>> {
        let index = self.get(name).await?.index;
        Ok(self.all_addresses().await?.remove(&index).unwrap_or_default())
    }

    /// The addresses of all links with their prefix lengths, by link index.
    pub async fn all_addresses(&self) -> Result<BTreeMap<u32, Vec<(IpAddr, u8)>>> {
        let request = Writer::request(libc::RTM_GETADDR, NLM_F_DUMP, "list addresses", |w| {
            w.put_raw(&[0; message::ADDRESS_HEADER_LEN])
        });
        let mut addresses = BTreeMap::<u32, Vec<_>>::new();
        for (index, address) in self.query(&request, message::parse_address).await? {
            addresses.entry(index).or_default().push(address);
        }
        Ok(addresses)
    }

    /// Sets a route, replacing any existing route to the same destination in the same table.
    pub async fn ensure_route(&self, route: &Route) -> Result<()> {
        self.change_route(libc::RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, "set", route).await
    }

    /// Deletes a route, if it exists.
    pub async fn remove_route(&self, route: &Route) -> Result<()> {
        ignore_error(self.change_route(libc::RTM_DELROUTE, 0, "delete", route).await, Error::is_missing)
    }

    /// The routes of one address family, optionally only those of `table` (main is 254).
    pub async fn routes(&self, ipv6: bool, table: Option<u32>) -> Result<Vec<Route>> {
        let links = self.list().await?;
        let request = Writer::request(libc::RTM_GETROUTE, NLM_F_DUMP, "list routes", |w| {
            message::put_route_query(w, ipv6)
        });
        let is_selected = |route: &Route| table.is_none() || route.table == table;
        self.query(&request, |route| message::parse_route(route, ipv6, &links).filter(is_selected)).await
    }

    /// Sends packets that carry the firewall mark `mark` to routing table `table`.
    pub async fn ensure_mark_rule(&self, ipv6: bool, mark: u32, table: u32, priority: u32) -> Result<()> {
        self.ensure_rule(&Rule { ipv6, priority, mark: Some(mark), input_link: None, table: Some(table) })
            .await
    }

    /// Adds a routing policy rule, unless it already exists.
    pub async fn ensure_rule(&self, rule: &Rule<'_>) -> Result<()> {
        let action = format!("add routing rule {}", rule.priority);
        let added =
            self.change(libc::RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, action, |w| message::put_rule(w, rule));
        ignore_error(added.await, Error::already_exists)
    }

    /// Enables proxy ARP on link `name`, without a delay.
    pub fn set_proxy_arp(&self, name: &str) -> Result<()> {
        self.netns.set_sysctls(&[
            (&format!("net/ipv4/conf/{name}/proxy_arp"), "1"),
            (&format!("net/ipv4/neigh/{name}/proxy_delay"), "0"),
            (&format!("net/ipv4/conf/{name}/send_redirects"), "0"),
        ])
    }

    async fn create_link(&self, action: String, body: impl Fn(&mut Writer)) -> Result<()> {
        let create = || self.change(libc::RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, action.clone(), &body);
        let mut delay = NAME_IN_USE_RETRY_DELAY;
        for _ in 1..NAME_IN_USE_ATTEMPTS {
            match create().await {
                Err(error) if error.already_exists() => {
                    tokio::time::sleep(delay).await;
                    delay *= 2;
                }
                done => return done,
            }
        }
        create().await
    }

    async fn set_attribute(&self, name: &str, verb: &str, kind: u16, value: &[u8]) -> Result<()> {
        let body = |writer: &mut Writer, index| {
            message::put_link_header(writer, index, None);
            writer.put_attribute(kind, value);
        };
        self.modify_link(name, verb, body).await
    }

    /// Modifies link `name`. `body` writes the request, and receives the link's index.
    async fn modify_link(&self, name: &str, verb: &str, body: impl FnOnce(&mut Writer, u32)) -> Result<()> {
        let index = self.get(name).await?.index;
        self.change(libc::RTM_SETLINK, 0, format!("{verb} link {name}"), |writer| body(writer, index)).await
    }

    async fn change_route(&self, kind: u16, flags: u16, verb: &str, route: &Route) -> Result<()> {
        let action = format!("{verb} route {route}");
        if route.destination.zip(route.gateway).is_some_and(|((to, _), via)| to.is_ipv4() != via.is_ipv4()) {
            return Err(Error::new(action, &self.netns, io::Error::from_raw_os_error(libc::EAFNOSUPPORT)));
        }
        let index = match &route.dev {
            Some(dev) => Some(self.get(dev).await?.index),
            None => None,
        };
        self.change(kind, flags, action, |writer| message::put_route(writer, route, index)).await
    }

    /// Sends a request and checks its acknowledgment.
    async fn change(
        &self,
        kind: u16,
        flags: u16,
        action: String,
        body: impl FnOnce(&mut Writer),
    ) -> Result<()> {
        let request = Writer::request(kind, flags | NLM_F_ACK, action, body);
        self.socket.lock().await.transact(&request)
    }

    async fn query<T>(&self, request: &Writer, parse: impl Fn(&[u8]) -> Option<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        self.socket.lock().await.query(request, |response| items.extend(parse(response)))?;
        Ok(items)
    }
}

/// The source address of the default route in the calling thread's namespace.
pub(crate) fn default_source_address(is_ipv4: bool) -> io::Result<IpAddr> {
    // These are documentation addresses. Nothing is sent: the kernel only does a route lookup.
    let (local, remote) = if is_ipv4 { ("0.0.0.0:0", "192.0.2.1:9") } else { ("[::]:0", "[2001:db8::1]:9") };
    let socket = UdpSocket::bind(local)?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}

fn ignore_error(result: Result<()>, is_expected: fn(&Error) -> bool) -> Result<()> {
    result.or_else(|error| if is_expected(&error) { Ok(()) } else { Err(error) })
}
