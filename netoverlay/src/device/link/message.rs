//! Encodes and parses route netlink messages, as specified by rtnetlink(7) and the kernel's UAPI headers.

use super::{Link, Route, Rule};
use crate::device::netlink::{Writer, attribute, parse_string};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::RawFd;

const VETH_INFO_PEER: u16 = 1;
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_GROUP: u16 = 2;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_PORT: u16 = 15;
const VXLAN_PORT: u16 = 4789;
const RTNH_F_ONLINK: u32 = 4;
const FRA_IIFNAME: u16 = 3;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FR_ACT_TO_TBL: u8 = 1;
const FR_ACT_BLACKHOLE: u8 = 6;
const IFF_UP: u32 = libc::IFF_UP as u32;

/// The sizes of `ifinfomsg`, `ifaddrmsg` and `rtmsg`.
const LINK_HEADER_LEN: usize = 16;
pub(super) const ADDRESS_HEADER_LEN: usize = 8;
const ROUTE_HEADER_LEN: usize = 12;

/// Writes an `ifinfomsg`. An index of 0 selects the link by name, and `up` changes its administrative state.
pub(super) fn put_link_header(writer: &mut Writer, index: u32, up: Option<bool>) {
    let (flags, mask) = up.map_or((0, 0), |up| (if up { IFF_UP } else { 0 }, IFF_UP));
    writer.put_raw([0, index, flags, mask].map(u32::to_ne_bytes).as_flattened());
}

pub(super) fn put_named_link(writer: &mut Writer, name: &str) {
    put_link_header(writer, 0, None);
    writer.put_string(libc::IFLA_IFNAME, name);
}

/// Writes a new link of a `kind` such as `bridge`. `data` writes the attributes that are specific to that kind.
pub(super) fn put_new_link(writer: &mut Writer, name: &str, kind: &str, data: impl FnOnce(&mut Writer)) {
    put_named_link(writer, name);
    writer.put_nested(libc::IFLA_LINKINFO, |info| {
        info.put_string(libc::IFLA_INFO_KIND, kind);
        info.put_nested(libc::IFLA_INFO_DATA, data);
    });
}

pub(super) fn put_veth(writer: &mut Writer, name: &str, mtu: u32, peer: &str, peer_netns: RawFd) {
    put_new_link(writer, name, "veth", |data| {
        data.put_nested(VETH_INFO_PEER, |other| {
            put_named_link(other, peer);
            other.put_attribute(libc::IFLA_MTU, &mtu.to_ne_bytes());
            other.put_attribute(libc::IFLA_NET_NS_FD, &peer_netns.to_ne_bytes());
        });
    });
    writer.put_attribute(libc::IFLA_MTU, &mtu.to_ne_bytes());
}

pub(super) fn put_vxlan(writer: &mut Writer, name: &str, vni: u32, local: Ipv4Addr, remote: Ipv4Addr) {
    put_new_link(writer, name, "vxlan", |data| {
        data.put_attribute(IFLA_VXLAN_ID, &vni.to_ne_bytes());
        data.put_attribute(IFLA_VXLAN_LOCAL, &local.octets());
        data.put_attribute(IFLA_VXLAN_GROUP, &remote.octets());
        data.put_attribute(IFLA_VXLAN_PORT, &VXLAN_PORT.to_be_bytes());
    });
}

pub(super) fn put_address(writer: &mut Writer, index: u32, address: IpAddr, prefix_len: u8) {
    writer.put_raw(&[family(address.is_ipv6()), prefix_len, 0, libc::RT_SCOPE_UNIVERSE]);
    writer.put_raw(&index.to_ne_bytes());
    put_ip(writer, libc::IFA_ADDRESS, address);
    put_ip(writer, libc::IFA_LOCAL, address);
    // A /31 has no broadcast address (RFC 3021).
    if let (IpAddr::V4(address), ..31) = (address, prefix_len) {
        let broadcast = address.to_bits() | (u32::MAX >> prefix_len);
        writer.put_attribute(libc::IFA_BROADCAST, &broadcast.to_be_bytes());
    }
}

/// Writes an `rtmsg` that selects all routes of one address family.
pub(super) fn put_route_query(writer: &mut Writer, ipv6: bool) {
    let mut header = [0; ROUTE_HEADER_LEN];
    header[0] = family(ipv6);
    writer.put_raw(&header);
}

/// Writes a route. `dev_index` is the index of `route.dev`.
pub(super) fn put_route(writer: &mut Writer, route: &Route, dev_index: Option<u32>) {
    let (destination, prefix_len) = route.destination.unzip();
    let ipv6 = destination.or(route.gateway).is_some_and(|address| address.is_ipv6());
    let (scope, kind) = if route.local {
        (libc::RT_SCOPE_HOST, libc::RTN_LOCAL)
    } else if route.gateway.is_none() && !ipv6 {
        (libc::RT_SCOPE_LINK, libc::RTN_UNICAST)
    } else {
        (libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST)
    };
    writer.put_raw(&[family(ipv6), prefix_len.unwrap_or(0), 0, 0]);
    writer.put_raw(&[libc::RT_TABLE_MAIN, libc::RTPROT_STATIC, scope, kind]);
    writer.put_raw(&if route.onlink { RTNH_F_ONLINK } else { 0 }.to_ne_bytes());
    for (kind, address) in [(libc::RTA_DST, destination), (libc::RTA_GATEWAY, route.gateway)] {
        if let Some(address) = address {
            put_ip(writer, kind, address);
        }
    }
    put_optional_u32s(writer, [(libc::RTA_OIF, dev_index), (libc::RTA_TABLE, route.table)]);
}

pub(super) fn put_rule(writer: &mut Writer, rule: &Rule<'_>) {
    let action = if rule.table.is_some() { FR_ACT_TO_TBL } else { FR_ACT_BLACKHOLE };
    writer.put_raw(&[family(rule.ipv6), 0, 0, 0, 0, 0, 0, action, 0, 0, 0, 0]);
    put_optional_u32s(
        writer,
        [(FRA_PRIORITY, Some(rule.priority)), (FRA_FWMARK, rule.mark), (FRA_TABLE, rule.table)],
    );
    if let Some(name) = rule.input_link {
        writer.put_string(FRA_IIFNAME, name);
    }
}

pub(super) fn parse_link(message: &[u8]) -> Option<Link> {
    let (header, attributes) = message.split_at_checked(LINK_HEADER_LEN)?;
    let number = |kind| attribute(attributes, kind).and_then(parse_number);
    let kind =
        attribute(attributes, libc::IFLA_LINKINFO).and_then(|info| attribute(info, libc::IFLA_INFO_KIND));
    Some(Link {
        index: parse_number(&header[4..8])?,
        name: parse_string(attribute(attributes, libc::IFLA_IFNAME)?),
        mtu: number(libc::IFLA_MTU).unwrap_or(0),
        up: parse_number(&header[8..12])? & IFF_UP != 0,
        kind: kind.map(parse_string).unwrap_or_default(),
        controller: number(libc::IFLA_MASTER),
        peer: number(libc::IFLA_LINK),
    })
}

/// Parses an address message into the link's index, the address and the prefix length.
pub(super) fn parse_address(message: &[u8]) -> Option<(u32, (IpAddr, u8))> {
    let (header, attributes) = message.split_at_checked(ADDRESS_HEADER_LEN)?;
    // Prefer `IFA_LOCAL`, because on a point-to-point link `IFA_ADDRESS` is the peer's address.
    let address = attribute(attributes, libc::IFA_LOCAL).or_else(|| attribute(attributes, libc::IFA_ADDRESS));
    Some((parse_number(&header[4..8])?, (parse_ip(address?)?, header[1])))
}

/// Parses a route, or returns `None` if it is of another address family. A kernel without IPv6 responds to an IPv6
/// query with the routes of all other families.
pub(super) fn parse_route(message: &[u8], ipv6: bool, links: &[Link]) -> Option<Route> {
    let (header, attributes) = message.split_at_checked(ROUTE_HEADER_LEN)?;
    let number = |kind| attribute(attributes, kind).and_then(parse_number);
    let ip = |kind| attribute(attributes, kind).and_then(parse_ip);
    let dev = number(libc::RTA_OIF).and_then(|index| links.iter().find(|link| link.index == index));
    (header[0] == family(ipv6)).then(|| Route {
        destination: ip(libc::RTA_DST).map(|address| (address, header[1])),
        gateway: ip(libc::RTA_GATEWAY),
        dev: dev.map(|link| link.name.clone()),
        table: Some(number(libc::RTA_TABLE).unwrap_or(header[4].into())),
        local: header[7] == libc::RTN_LOCAL,
        onlink: false,
    })
}

fn family(ipv6: bool) -> u8 {
    (if ipv6 { libc::AF_INET6 } else { libc::AF_INET }) as u8
}

fn put_ip(writer: &mut Writer, kind: u16, address: IpAddr) {
    match address {
        IpAddr::V4(address) => writer.put_attribute(kind, &address.octets()),
        IpAddr::V6(address) => writer.put_attribute(kind, &address.octets()),
    }
}

/// Writes a `u32` attribute for each value that is `Some`. Unlike netfilter, route netlink uses the host's byte order.
fn put_optional_u32s(writer: &mut Writer, numbers: impl IntoIterator<Item = (u16, Option<u32>)>) {
    for (kind, number) in numbers {
        if let Some(number) = number {
            writer.put_attribute(kind, &number.to_ne_bytes());
        }
    }
}

fn parse_number(value: &[u8]) -> Option<u32> {
    value.try_into().ok().map(u32::from_ne_bytes)
}

fn parse_ip(value: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(value)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from))
        .ok()
}
