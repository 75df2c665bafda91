//! Lists the conntrack entries of a namespace, and deletes those whose target is gone.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{
    Result,
    netlink::{NLM_F_ACK, NLM_F_DUMP, Socket, Writer, attribute, parse_u32},
    netns::Netns,
};

const SUBSYSTEM: u16 = 1 << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;

const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const MARK: u16 = 8;
const ID: u16 = 12;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const PROTOCOL_SOURCE_PORT: u16 = 2;
const PROTOCOL_DESTINATION_PORT: u16 = 3;

const STATUS_SEEN_REPLY: u32 = 1 << 1;
const STATUS_DNAT: u32 = 1 << 5;

/// TCP's protocol number.
pub const TCP: u8 = 6;
/// UDP's protocol number.
pub const UDP: u8 = 17;

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuple {
    /// The source address.
    pub source: IpAddr,
    /// The destination address.
    pub destination: IpAddr,
    /// The IP protocol.
    pub protocol: u8,
    /// The source port; 0 if the protocol has no ports.
    pub source_port: u16,
    /// The destination port; 0 if the protocol has no ports.
    pub destination_port: u16,
}

/// A tracked connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The first packet's addresses, before any translation.
    pub original: Tuple,
    /// The addresses of the reply direction; their source is the connection's real destination.
    pub reply: Tuple,
    /// Whether the destination was rewritten.
    pub dnat: bool,
    /// Whether a reply has been seen.
    pub has_reply: bool,
    /// The connection mark (`ct mark`).
    pub mark: u32,
    /// The reply tuple and the ID, as the kernel encoded them.
    raw_reply: Vec<u8>,
    raw_id: Vec<u8>,
}

/// The conntrack table of one namespace. Calls block until the kernel has responded.
#[derive(Debug)]
pub struct Conntrack {
    socket: Socket,
}

impl Conntrack {
    /// Opens a netlink socket to the conntrack table of `netns`.
    pub fn open(netns: &Netns) -> Result<Self> {
        Ok(Self { socket: Socket::open(netns, libc::NETLINK_NETFILTER)? })
    }

    /// All tracked connections, of IPv4 and IPv6.
    pub fn list(&self) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        let mut request = Writer::default();
        // A single dump for all families, because the kernel's table is large and shared by all namespaces.
        request.message(GET, NLM_F_DUMP, libc::AF_UNSPEC as u8, 0, "list tracked connections", |_| {});
        self.socket.dump(&request, |attributes| connections.extend(parse(attributes)))?;
        Ok(connections)
    }

    /// Deletes the connections that `should_delete` selects, and returns how many. The next packet of a deleted connection is
    /// treated as a new connection.
    ///
    /// Unreplied connections are looked up again before deletion, because a reply can arrive during the listing. If a
    /// replied connection were deleted, its next reply would come from an address that the client does not know.
    pub fn delete(&self, mut should_delete: impl FnMut(&Connection) -> bool) -> Result<usize> {
        let mut deleted = 0;
        for entry in self.list()? {
            if !should_delete(&entry) {
                continue;
            }
            let confirmed =
                if entry.has_reply { Some(entry) } else { self.look_up(&entry)?.filter(&mut should_delete) };
            if let Some(connection) = confirmed {
                deleted += usize::from(self.forget(&connection)?);
            }
        }
        Ok(deleted)
    }

    /// The connection's current state, if it still exists.
    fn look_up(&self, connection: &Connection) -> Result<Option<Connection>> {
        let mut found = None;
        match self.socket.dump(&connection.request(GET, "look up"), |attributes| found = parse(attributes)) {
            Ok(()) => Ok(found),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes one connection; `false` if it was already gone.
    ///
    /// The connection is identified by its reply tuple, which holds the real destination. The original tuple is
    /// ambiguous: a client that reuses its port can reach another task through the same virtual IP. That new connection
    /// often has the same ID too, which the kernel derives from the tuple and a memory address.
    pub fn forget(&self, connection: &Connection) -> Result<bool> {
        match self.socket.transact(&connection.request(DELETE, "delete")) {
            Ok(()) => Ok(true),
            Err(error) if error.is_missing() => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Connection {
    /// Builds a conntrack request for this connection; `verb` describes the operation in errors.
    fn request(&self, kind: u16, verb: &str) -> Writer {
        let family = if self.original.source.is_ipv6() { libc::AF_INET6 } else { libc::AF_INET };
        let mut request = Writer::default();
        let label = format!("{verb} the connection from {}", self.original.source);
        request.message(kind, NLM_F_ACK, family as u8, 0, label, |w| {
            w.put_nested(TUPLE_REPLY, |w| w.put_raw(&self.raw_reply));
            w.put_attribute(ID, &self.raw_id);
        });
        request
    }
}

fn parse(attributes: &[u8]) -> Option<Connection> {
    let raw_reply = attribute(attributes, TUPLE_REPLY)?;
    let read_u32 = |kind| attribute(attributes, kind).map(parse_u32).unwrap_or_default();
    Some(Connection {
        original: parse_tuple(attribute(attributes, TUPLE_ORIGINAL)?)?,
        reply: parse_tuple(raw_reply)?,
        dnat: read_u32(STATUS) & STATUS_DNAT != 0,
        has_reply: read_u32(STATUS) & STATUS_SEEN_REPLY != 0,
        mark: read_u32(MARK),
        raw_reply: raw_reply.to_vec(),
        raw_id: attribute(attributes, ID)?.to_vec(),
    })
}

fn parse_tuple(tuple: &[u8]) -> Option<Tuple> {
    let ip = attribute(tuple, TUPLE_IP)?;
    let address = |v4, v6| {
        if let Some(octets) = attribute(ip, v4).and_then(|value| <[u8; 4]>::try_from(value).ok()) {
            return Some(IpAddr::V4(Ipv4Addr::from(octets)));
        }
        let octets = <[u8; 16]>::try_from(attribute(ip, v6)?).ok()?;
        Some(IpAddr::V6(Ipv6Addr::from(octets)))
    };
    let protocol = attribute(tuple, TUPLE_PROTOCOL)?;
    let port = |kind| {
        attribute(protocol, kind).and_then(|value| value.try_into().ok()).map_or(0, u16::from_be_bytes)
    };
    Some(Tuple {
        source: address(1, 3)?,
        destination: address(2, 4)?,
        protocol: *attribute(protocol, PROTOCOL_NUMBER)?.first()?,
        source_port: port(PROTOCOL_SOURCE_PORT),
        destination_port: port(PROTOCOL_DESTINATION_PORT),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn malformed_entries_are_ignored(bytes: Vec<u8>) {
            let _ = (parse(&bytes), parse_tuple(&bytes));
        }
    }
}
