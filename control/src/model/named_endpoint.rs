//! Named endpoints: DNS names of a service that behave like Kubernetes Services.

use super::Protocol;
use super::access::parse_port;
use crate::util::spelling::sanitize_for_display;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

const ADDRESSES_MAX: usize = 64;

/// A DNS name on all networks of a service, such as `web=80:8080`. It is stored in that text form, so build it with
/// [`NamedEndpoint::new`] or by parsing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedEndpoint {
    name: String,
    kind: EndpointKind,
    srv: BTreeMap<String, u16>,
    role: Option<PoolRole>,
}

/// The role of an endpoint in a pool, which balances connections across the tasks of several services. A pool consists
/// of the endpoints of one namespace that have a role and the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolRole {
    /// `frontend`: the service has no tasks, and its virtual IP, published ports and routes forward to the pool's
    /// backends.
    Frontend,
    /// `backend`: the service's tasks receive the connections made to the pool's frontend.
    Backend,
}

/// What a named endpoint resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndpointKind {
    /// A dedicated virtual IP, which maps these ports to container ports and rejects all others: `80:8080,53/udp`. The
    /// empty map, `none`, selects nothing.
    Ports(BTreeMap<(u16, Protocol), u16>),
    /// The addresses of the tasks: `headless`.
    Headless {
        /// Whether tasks that are not ready are included: `headless,unready`.
        includes_unready: bool,
    },
    /// Another DNS name: `cname:db.example.com`.
    Cname(String),
    /// The addresses of servers outside the cluster: `ip:192.0.2.1,192.0.2.2`.
    Addresses(BTreeSet<Ipv4Addr>),
}

/// The error for an invalid named endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid endpoint `{}`: {why}", sanitize_for_display(.text))]
pub struct InvalidEndpoint {
    text: String,
    why: &'static str,
}

impl NamedEndpoint {
    /// Creates an endpoint.
    ///
    /// # Errors
    /// If a name or a port is invalid.
    pub fn new(name: &str, kind: EndpointKind) -> Result<Self, InvalidEndpoint> {
        let endpoint = Self { name: name.to_ascii_lowercase(), kind, srv: BTreeMap::new(), role: None };
        let why = match &endpoint.kind {
            _ if !is_label(name) => "the name must be a DNS label: 1 to 63 letters, digits, `-` and `_`",
            EndpointKind::Cname(host) if host.len() > 253 || !host.split('.').all(is_label) => {
                "`cname:` must be followed by a hostname"
            }
            EndpointKind::Addresses(addresses) if !(1..=ADDRESSES_MAX).contains(&addresses.len()) => {
                "a name can have 1 to 64 addresses"
            }
            EndpointKind::Ports(ports)
                if ports.iter().any(|((port, _), target)| *port == 0 || *target == 0) =>
            {
                "ports must be between 1 and 65535"
            }
            _ => return Ok(endpoint),
        };
        Err(InvalidEndpoint { text: endpoint.to_string(), why })
    }

    /// Adds an SRV record: `_http._tcp=80`, or `_tcp=80` for a port without a name.
    ///
    /// # Errors
    /// If the label or the port is invalid, or the endpoint is a CNAME.
    pub fn with_srv(mut self, label: &str, port: u16) -> Result<Self, InvalidEndpoint> {
        let (name, protocol) = label.split_once('.').unzip();
        let is_valid = ["_tcp", "_udp"].contains(&protocol.unwrap_or(label))
            && name.is_none_or(|it| it.len() > 1 && it.starts_with('_') && is_label(it));
        self.srv.insert(label.to_ascii_lowercase(), port);
        let why = match self.kind {
            EndpointKind::Cname(_) | EndpointKind::Addresses(_) => {
                "a name for other servers has no SRV records"
            }
            _ if !is_valid || port == 0 => "an SRV record has the form _NAME._tcp=PORT or _NAME._udp=PORT",
            _ => return Ok(self),
        };
        Err(InvalidEndpoint { text: self.to_string(), why })
    }

    /// Makes the endpoint a frontend or backend of the load-balancing pool that has the same name.
    pub fn set_role(&mut self, role: PoolRole) {
        self.role = Some(role);
    }

    /// The endpoint's role, if it belongs to a load-balancing pool.
    pub fn role(&self) -> Option<PoolRole> {
        self.role
    }

    /// The container port that serves `port` of `frontend`, if this endpoint is one of that frontend's backends.
    /// Headless endpoints have no port map, so their ports are matched by SRV record name.
    pub fn backend_port(&self, frontend: &Self, port: u16, protocol: Protocol) -> Option<u16> {
        if self.role != Some(PoolRole::Backend) || self.name != frontend.name {
            return None;
        }
        if let Some(ports) = self.ports() {
            return ports.get(&(port, protocol)).copied();
        }
        let suffix = format!("_{protocol}");
        let (label, _) =
            frontend.srv.iter().find(|(label, own)| **own == port && label.ends_with(&suffix))?;
        self.srv.get(label).copied()
    }

    /// The port of each SRV record, by the labels that precede the endpoint's name.
    pub fn srv(&self) -> &BTreeMap<String, u16> {
        &self.srv
    }

    /// The name: a DNS label in lowercase.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What the name resolves to.
    pub fn kind(&self) -> &EndpointKind {
        &self.kind
    }

    /// The port map, if the endpoint has a virtual IP.
    pub fn ports(&self) -> Option<&BTreeMap<(u16, Protocol), u16>> {
        match &self.kind {
            EndpointKind::Ports(ports) => Some(ports),
            EndpointKind::Headless { .. } | EndpointKind::Cname(_) | EndpointKind::Addresses(_) => None,
        }
    }
}

impl FromStr for NamedEndpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let (name, kind) = text.split_once('=').unwrap_or((text, ""));
        let (kind, role) = match kind.rsplit_once(',') {
            Some((kind, "frontend")) => (kind, Some(PoolRole::Frontend)),
            Some((kind, "backend")) => (kind, Some(PoolRole::Backend)),
            _ => (kind, None),
        };
        let (records, items): (Vec<_>, Vec<_>) = kind.split(',').partition(|it| it.starts_with('_'));
        let kind =
            parse_kind(&items.join(",")).map_err(|why| InvalidEndpoint { text: text.to_owned(), why })?;
        records.into_iter().try_fold(Self { role, ..Self::new(name, kind)? }, |endpoint, record| {
            let (label, port) = record.split_once('=').unwrap_or((record, ""));
            endpoint.with_srv(label, port.parse().unwrap_or(0))
        })
    }
}

impl fmt::Display for NamedEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}=", self.name)?;
        match &self.kind {
            EndpointKind::Headless { includes_unready: false } => f.write_str("headless"),
            EndpointKind::Headless { includes_unready: true } => f.write_str("headless,unready"),
            EndpointKind::Cname(host) => write!(f, "cname:{host}"),
            EndpointKind::Addresses(addresses) => {
                let addresses: Vec<_> = addresses.iter().map(Ipv4Addr::to_string).collect();
                write!(f, "ip:{}", addresses.join(","))
            }
            EndpointKind::Ports(ports) if ports.is_empty() => f.write_str("none"),
            EndpointKind::Ports(ports) => {
                let ports =
                    ports.iter().map(|((port, protocol), target)| format!("{port}:{target}/{protocol}"));
                f.write_str(&Vec::from_iter(ports).join(","))
            }
        }?;
        self.srv.iter().try_for_each(|(label, port)| write!(f, ",{label}={port}"))?;
        f.write_str(match self.role {
            Some(PoolRole::Frontend) => ",frontend",
            Some(PoolRole::Backend) => ",backend",
            None => "",
        })
    }
}

fn parse_kind(text: &str) -> Result<EndpointKind, &'static str> {
    const EXPECTED: &str =
        "expected NAME=PORT[:TARGET][/udp][,...], NAME=headless[,unready], NAME=cname:HOST or NAME=none";
    if let Some(host) = text.strip_prefix("cname:") {
        return Ok(EndpointKind::Cname(host.strip_suffix('.').unwrap_or(host).to_owned()));
    }
    if let Some(list) = text.strip_prefix("ip:") {
        let addresses: Result<_, _> = list.split(',').map(str::parse).collect();
        return addresses
            .map(EndpointKind::Addresses)
            .map_err(|_| "`ip:` must be followed by IPv4 addresses");
    }
    if let Some(option @ ("" | ",unready")) = text.strip_prefix("headless") {
        return Ok(EndpointKind::Headless { includes_unready: !option.is_empty() });
    }
    let mut ports = BTreeMap::new();
    for item in text.split(',').filter(|_| text != "none") {
        let (port, target) = item.split_once(':').unzip();
        let (target, protocol) = parse_port(target.unwrap_or(item)).ok_or(EXPECTED)?;
        let port = port.map_or(Ok(target), str::parse).map_err(|_| EXPECTED)?;
        if ports.insert((port, protocol), target).is_some() {
            return Err("a port is mapped twice");
        }
    }
    Ok(EndpointKind::Ports(ports))
}

fn is_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.trim_matches('-') == text
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
}

impl crate::field::Field for NamedEndpoint {
    fn needs(&self) -> u32 {
        match self.kind {
            EndpointKind::Addresses(_) => 8,
            _ => crate::field::BASE_LEVEL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed_and_rendered() {
        for (text, rendered) in [
            ("Web=80:8080,53/udp", "web=53:53/udp,80:8080/tcp"),
            ("db=headless", "db=headless"),
            ("db=headless,unready", "db=headless,unready"),
            ("db=cname:db.example.com.", "db=cname:db.example.com"),
            ("db=ip:192.0.2.9,192.0.2.1", "db=ip:192.0.2.1,192.0.2.9"),
            ("db=none", "db=none"),
            ("db=none,backend", "db=none,backend"),
            ("db=80,_a._tcp=80,frontend", "db=80:80/tcp,_a._tcp=80,frontend"),
            ("db=headless,_Peer._tcp=7000,_udp=53", "db=headless,_peer._tcp=7000,_udp=53"),
        ] {
            let endpoint: NamedEndpoint = text.parse().expect(text);
            assert_eq!(endpoint.to_string(), rendered);
            assert_eq!(rendered.parse(), Ok(endpoint));
        }
        for text in ["a=80,_x=1", "a=80,_x._tcp", "a=80,_x._sctp=1", "a=cname:b,_x._tcp=1", "a=_x._tcp=1"] {
            assert!(text.parse::<NamedEndpoint>().is_err(), "{text}");
        }
        for text in
            "web web= =80 a.b=80 a=0:80 a=80:0 a=80,80:81 a=80/sctp a=cname: a=ip: a=ip:b a=headless,80 a=1:2:3".split(' ')
        {
            assert!(text.parse::<NamedEndpoint>().is_err(), "{text}");
        }
    }
}
