//! Links, addresses, routes and policy rules of one namespace, over route netlink.

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt};
use rtnetlink::{
    Handle, LinkBridge, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan, RouteMessageBuilder,
    packet_core::NetlinkMessage,
    packet_route::{
        RouteNetlinkMessage,
        address::{AddressAttribute, AddressMessage},
        link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteScope, RouteType},
        rule::RuleAction,
    },
};

use super::{Error, Result, netns::Netns};

/// The maximum length of a link name, in bytes.
pub const NAME_LEN_MAX: usize = 15;

/// The UDP port of VXLAN.
const VXLAN_PORT: u16 = 4789;

/// The number of attempts and the initial delay while a namespace that is being torn down still holds a link name.
/// The delay doubles each time, for a total of 2 s.
const HELD_NAME_TRIES: u32 = 11;
const HELD_NAME_DELAY: Duration = Duration::from_millis(1);

/// The links of one namespace. Cheap to clone; belongs to the tokio runtime it was opened on.
#[derive(Clone, Debug)]
pub struct Links {
    handle: Handle,
    netns: Netns,
}

/// A link as reported by the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Its interface index within the namespace.
    pub index: u32,
    /// Its name, at most [`NAME_LEN_MAX`] bytes.
    pub name: String,
    /// Its MTU, in bytes.
    pub mtu: u32,
    /// Whether it is administratively up, regardless of carrier.
    pub up: bool,
    /// `veth`, `bridge`, `tun`; empty for real hardware and the loopback.
    pub kind: String,
    /// The index of the bridge to which this link is attached.
    pub controller: Option<u32>,
    /// The index of its veth peer, valid in the peer's namespace.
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
    /// The table; `None` is the main one.
    pub table: Option<u32>,
    /// Whether the destination is local to this namespace (`ip route add local …`).
    pub local: bool,
    /// Whether the gateway is treated as directly reachable, even outside the link's subnets.
    pub onlink: bool,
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
    /// Opens a netlink socket inside `netns`. Must be called within a tokio runtime with I/O.
    pub fn open(netns: &Netns) -> Result<Self> {
        let failed = |source| Error::new("open a route netlink socket", netns, source);
        let runtime =
            tokio::runtime::Handle::try_current().map_err(|error| failed(io::Error::other(error)))?;
        let (connection, handle, _) = netns
            .run(|| {
                let _entered = runtime.enter();
                rtnetlink::new_connection()
            })?
            .map_err(failed)?;
        // The task exits when the last handle is dropped.
        runtime.spawn(connection);
        Ok(Self { handle, netns: netns.clone() })
    }

    /// The namespace these links live in.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// All links of the namespace.
    pub async fn list(&self) -> Result<Vec<Link>> {
        let links = self.handle.link().get().execute();
        links.map_ok(Link::from).try_collect().await.map_err(self.error_context("list links"))
    }

    /// The link called `name`, if there is one.
    pub async fn find(&self, name: &str) -> Result<Option<Link>> {
        let mut found = std::pin::pin!(self.handle.link().get().match_name(name).execute());
        match found.try_next().await.map_err(self.error_context(format!("look up link {name}"))) {
            Ok(link) => Ok(link.map(Link::from)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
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
        let other = LinkUnspec::new_with_name(peer)
            .mtu(mtu)
            .setns_by_fd(std::os::fd::AsRawFd::as_raw_fd(peer_netns))
            .build();
        let message = LinkMessageBuilder::<LinkVeth>::new(name, peer)
            .mtu(mtu)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(other)))
            .build();
        let action = format!("create veth {name} with peer {peer} in {peer_netns}");
        self.when_name_is_free(|| self.handle.link().add(message.clone()).execute(), action).await
    }

    /// Creates the veth pair unless it already exists; a link of that name with another peer is replaced.
    /// `there` holds the links of the peer's namespace. Returns whether the pair was created.
    pub async fn ensure_veth(&self, name: &str, mtu: u32, peer: &str, there: &Links) -> Result<bool> {
        if let (Some(here), Some(other)) = (self.find(name).await?, there.find(peer).await?)
            && (here.peer, other.peer) == (Some(other.index), Some(here.index))
        {
            self.ensure_mtu(name, mtu).await?;
            there.ensure_mtu(peer, mtu).await?;
            return Ok(false);
        }
        self.delete(name).await?;
        there.delete(peer).await?;
        self.create_veth(name, mtu, peer, &there.netns).await?;
        Ok(true)
    }

    /// Creates the bridge `name` if it is missing, and brings it up.
    pub async fn ensure_bridge(&self, name: &str) -> Result<()> {
        if self.find(name).await?.is_none_or(|link| link.kind != "bridge") {
            let message = LinkBridge::new(name).build();
            let action = format!("create bridge {name}");
            self.when_name_is_free(|| self.handle.link().add(message.clone()).execute(), action).await?;
        }
        self.set_up(name).await
    }

    /// Creates an unencrypted point-to-point VXLAN device `name` to `remote`, as a baseline for benchmarks.
    pub async fn create_vxlan(&self, name: &str, vni: u32, local: Ipv4Addr, remote: Ipv4Addr) -> Result<()> {
        let message = LinkVxlan::new(name, vni).local(local).remote(remote).port(VXLAN_PORT).build();
        let action = format!("create vxlan {name}");
        self.when_name_is_free(|| self.handle.link().add(message.clone()).execute(), action).await
    }

    /// Makes link `name` a port of `bridge`.
    pub async fn set_bridge(&self, name: &str, bridge: &str) -> Result<()> {
        let bridge = self.get(bridge).await?;
        self.modify_link(name, "attach", |link| link.controller(bridge.index)).await
    }

    /// Deletes link `name`, if it exists. Deleting a veth also deletes its peer.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let Some(link) = self.find(name).await? else { return Ok(()) };
        let done = self.handle.link().del(link.index).execute().await;
        match done.map_err(self.error_context(format!("delete link {name}"))) {
            Err(error) if !error.is_missing() => Err(error),
            _ => Ok(()),
        }
    }

    /// Renames a link. It must be down on kernels before 6.2.
    pub async fn rename(&self, name: &str, new_name: &str) -> Result<()> {
        self.modify_link(name, "rename", |link| link.name(new_name)).await
    }

    /// Brings link `name` up.
    pub async fn set_up(&self, name: &str) -> Result<()> {
        self.modify_link(name, "set up", |link| link.up()).await
    }

    /// Brings link `name` down.
    pub async fn set_down(&self, name: &str) -> Result<()> {
        self.modify_link(name, "set down", |link| link.down()).await
    }

    /// Sets the MTU of link `name`, in bytes, if it differs.
    pub async fn ensure_mtu(&self, name: &str, mtu: u32) -> Result<()> {
        if self.get(name).await?.mtu == mtu {
            return Ok(());
        }
        self.modify_link(name, "set the mtu of", |link| link.mtu(mtu)).await
    }

    /// Sets the maximum number of segments in a GSO packet on link `name`.
    pub async fn set_segments_max(&self, name: &str, segments: u32) -> Result<()> {
        self.modify_link(name, "set gso_max_segs of", |link| {
            link.append_extra_attribute(LinkAttribute::GsoMaxSegs(segments))
        })
        .await
    }

    /// Adds an address to link `name`, unless it is already assigned.
    pub async fn ensure_address(&self, name: &str, address: IpAddr, prefix_len: u8) -> Result<()> {
        let link = self.get(name).await?;
        let done = self.handle.address().add(link.index, address, prefix_len).execute().await;
        match done.map_err(self.error_context(format!("add address {address}/{prefix_len} to link {name}"))) {
            Err(error) if !error.is_present() => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes an address from link `name`, if it has it.
    pub async fn remove_address(&self, name: &str, address: IpAddr, prefix_len: u8) -> Result<()> {
        let link = self.get(name).await?;
        let request = self.handle.address().get().set_link_index_filter(link.index);
        let mut found = std::pin::pin!(
            request.set_address_filter(address).set_prefix_length_filter(prefix_len).execute()
        );
        let action = format!("remove address {address}/{prefix_len} from link {name}");
        let Some(message) = found.try_next().await.map_err(self.error_context(action.clone()))? else {
            return Ok(());
        };
        // The rest of the response has to be read before the next request.
        while found.next().await.is_some() {}
        self.handle.address().del(message).execute().await.map_err(self.error_context(action))
    }

    /// The addresses of link `name`, with their prefix lengths.
    pub async fn addresses(&self, name: &str) -> Result<Vec<(IpAddr, u8)>> {
        let link = self.get(name).await?;
        let messages: Vec<_> = self
            .handle
            .address()
            .get()
            .set_link_index_filter(link.index)
            .execute()
            .try_collect()
            .await
            .map_err(self.error_context(format!("list the addresses of link {name}")))?;
        Ok(messages.iter().filter_map(parse_address).collect())
    }

    /// The addresses of all links with their prefix lengths, by link index.
    pub async fn all_addresses(&self) -> Result<BTreeMap<u32, Vec<(IpAddr, u8)>>> {
        let messages: Vec<_> = self
            .handle
            .address()
            .get()
            .execute()
            .try_collect()
            .await
            .map_err(self.error_context("list addresses"))?;
        let mut addresses = BTreeMap::<u32, Vec<_>>::new();
        for message in &messages {
            addresses.entry(message.header.index).or_default().extend(parse_address(message));
        }
        Ok(addresses)
    }

    /// Sets a route, replacing any existing route to the same destination in the same table.
    pub async fn ensure_route(&self, route: &Route) -> Result<()> {
        let message = self.route_message(route).await?;
        let done = self.handle.route().add(message).replace().execute().await;
        done.map_err(self.error_context(format!("set route {route}")))
    }

    /// Deletes a route, if it exists.
    pub async fn remove_route(&self, route: &Route) -> Result<()> {
        let message = match self.route_message(route).await {
            Err(error) if error.is_missing() => return Ok(()),
            message => message?,
        };
        let done = self.handle.route().del(message).execute().await;
        match done.map_err(self.error_context(format!("delete route {route}"))) {
            Err(error) if !error.is_missing() => Err(error),
            _ => Ok(()),
        }
    }

    /// The routes of one address family, optionally only those of `table` (main is 254).
    pub async fn routes(&self, ipv6: bool, table: Option<u32>) -> Result<Vec<Route>> {
        let links = self.list().await?;
        let query = if ipv6 {
            RouteMessageBuilder::<std::net::Ipv6Addr>::new().build()
        } else {
            RouteMessageBuilder::<std::net::Ipv4Addr>::new().build()
        };
        let messages: Vec<RouteMessage> = self
            .handle
            .route()
            .get(query)
            .execute()
            .try_collect()
            .await
            .map_err(self.error_context("list routes"))?;
        let routes = messages.iter().map(|message| parse_route(message, &links));
        Ok(routes.filter(|route| table.is_none() || route.table == table).collect())
    }

    /// Sends packets that carry the firewall mark `mark` to routing table `table`.
    pub async fn ensure_mark_rule(&self, ipv6: bool, mark: u32, table: u32, priority: u32) -> Result<()> {
        let rule = self.handle.rule().add().fw_mark(mark).table_id(table).priority(priority);
        let rule = rule.action(RuleAction::ToTable);
        let done = if ipv6 { rule.v6().execute().await } else { rule.v4().execute().await };
        match done.map_err(self.error_context(format!("add rule fwmark {mark} lookup {table}"))) {
            Err(error) if !error.is_present() => Err(error),
            _ => Ok(()),
        }
    }

    /// Enables proxy ARP on link `name`, without a delay.
    pub fn set_proxy_arp(&self, name: &str) -> Result<()> {
        self.netns.set_sysctls(&[
            (&format!("net/ipv4/conf/{name}/proxy_arp"), "1"),
            (&format!("net/ipv4/neigh/{name}/proxy_delay"), "0"),
            (&format!("net/ipv4/conf/{name}/send_redirects"), "0"),
        ])
    }

    /// Sends any other rtnetlink request and waits for its acknowledgment.
    pub async fn request(&self, message: NetlinkMessage<RouteNetlinkMessage>, action: &str) -> Result<()> {
        let mut responses = self.handle.clone().request(message).map_err(self.error_context(action))?;
        while let Some(response) = responses.next().await {
            if let rtnetlink::packet_core::NetlinkPayload::Error(error) = response.payload {
                return Err(Error::new(action, &self.netns, error.to_io()));
            }
        }
        Ok(())
    }

    async fn modify_link(
        &self,
        name: &str,
        verb: &str,
        with: impl FnOnce(LinkMessageBuilder<LinkUnspec>) -> LinkMessageBuilder<LinkUnspec>,
    ) -> Result<()> {
        let link = self.get(name).await?;
        let message = with(LinkUnspec::new_with_index(link.index)).build();
        let done = self.handle.link().set(message).execute().await;
        done.map_err(self.error_context(format!("{verb} link {name}")))
    }

    async fn when_name_is_free<F>(&self, create: impl Fn() -> F, action: String) -> Result<()>
    where
        F: Future<Output = Result<(), rtnetlink::Error>>,
    {
        let mut delay = HELD_NAME_DELAY;
        for _ in 1..HELD_NAME_TRIES {
            match create().await.map_err(self.error_context(action.clone())) {
                Err(error) if error.is_present() => {
                    tokio::time::sleep(delay).await;
                    delay *= 2;
                }
                done => return done,
            }
        }
        create().await.map_err(self.error_context(action))
    }

    async fn route_message(&self, route: &Route) -> Result<RouteMessage> {
        let ipv6 = match (route.destination, route.gateway) {
            (Some((address, _)), _) | (None, Some(address)) => address.is_ipv6(),
            (None, None) => false,
        };
        let any = if ipv6 { IpAddr::from([0u8; 16]) } else { IpAddr::from([0u8; 4]) };
        let (address, prefix_len) = route.destination.unwrap_or((any, 0));
        let invalid = |error: &dyn fmt::Display| {
            let source = io::Error::new(io::ErrorKind::InvalidInput, error.to_string());
            Error::new(format!("build the request for route {route}"), &self.netns, source)
        };
        let mut builder = RouteMessageBuilder::<IpAddr>::new()
            .destination_prefix(address, prefix_len)
            .map_err(|error| invalid(&error))?;
        if let Some(gateway) = route.gateway {
            builder = builder.gateway(gateway).map_err(|error| invalid(&error))?;
        } else if !ipv6 {
            builder = builder.scope(RouteScope::Link);
        }
        if let Some(dev) = &route.dev {
            builder = builder.output_interface(self.get(dev).await?.index);
        }
        if let Some(table) = route.table {
            builder = builder.table_id(table);
        }
        if route.local {
            builder = builder.kind(RouteType::Local).scope(RouteScope::Host);
        }
        if route.onlink {
            builder = builder.onlink();
        }
        Ok(builder.build())
    }

    fn error_context(&self, action: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> Error {
        let location = self.netns.to_string();
        let action = action.into();
        move |error| {
            let source = match error {
                rtnetlink::Error::NetlinkError(error) => error.to_io(),
                other => io::Error::other(other),
            };
            Error::new(action, location, source)
        }
    }
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let mut link = Self {
            index: message.header.index,
            name: String::new(),
            mtu: 0,
            up: message.header.flags.contains(LinkFlags::Up),
            kind: String::new(),
            controller: None,
            peer: None,
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::Link(index) => link.peer = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    link.kind = infos.iter().find_map(link_kind).unwrap_or_default();
                }
                _ => {}
            }
        }
        link
    }
}

/// The source address of the default route in the calling thread's namespace.
pub(crate) fn default_source_address(is_ipv4: bool) -> io::Result<IpAddr> {
    // These are documentation addresses. Nothing is sent: the kernel only does a route lookup.
    let (here, there) = if is_ipv4 { ("0.0.0.0:0", "192.0.2.1:9") } else { ("[::]:0", "[2001:db8::1]:9") };
    let socket = UdpSocket::bind(here)?;
    socket.connect(there)?;
    Ok(socket.local_addr()?.ip())
}

fn parse_address(message: &AddressMessage) -> Option<(IpAddr, u8)> {
    let of = |local: bool| {
        message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Local(address) if local => Some(*address),
            AddressAttribute::Address(address) if !local => Some(*address),
            _ => None,
        })
    };
    Some((of(true).or_else(|| of(false))?, message.header.prefix_len))
}

fn link_kind(info: &LinkInfo) -> Option<String> {
    match info {
        LinkInfo::Kind(InfoKind::Tun) => Some("tun".to_owned()),
        LinkInfo::Kind(kind) => Some(kind.to_string()),
        _ => None,
    }
}

fn parse_route(message: &RouteMessage, links: &[Link]) -> Route {
    let mut route = Route {
        table: Some(message.header.table.into()),
        local: message.header.kind == RouteType::Local,
        ..Route::default()
    };
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => {
                route.destination = ip(address).map(|ip| (ip, message.header.destination_prefix_length));
            }
            RouteAttribute::Gateway(address) => route.gateway = ip(address),
            RouteAttribute::Oif(index) => {
                route.dev = links.iter().find(|link| link.index == *index).map(|link| link.name.clone());
            }
            RouteAttribute::Table(table) => route.table = Some(*table),
            _ => {}
        }
    }
    route
}
