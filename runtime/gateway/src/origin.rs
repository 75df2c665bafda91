//! Determines the client of a request, and the address that it requested. Forwarding headers are honored only from
//! trusted proxies, because anyone else can forge them.

use crate::headers;
use http::header::{FORWARDED, HeaderMap, HeaderName, HeaderValue};
use rswarm_routes::{GatewaySettings, IpStrategy};
use std::net::{IpAddr, SocketAddr};

/// The header that lists the client's address, followed by each proxy's address.
const X_FORWARDED_FOR: &str = "x-forwarded-for";
/// The client's address.
const X_REAL_IP: &str = "x-real-ip";
/// The header with the scheme that the client used: `http` or `https`.
const X_FORWARDED_PROTO: &str = "x-forwarded-proto";
/// The host that the client requested.
const X_FORWARDED_HOST: &str = "x-forwarded-host";
/// The port that the client connected to.
const X_FORWARDED_PORT: &str = "x-forwarded-port";

/// The peer address, local port and TLS status of a client connection.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    /// The address of the TCP peer.
    pub(crate) peer: IpAddr,
    pub(crate) is_tls: bool,
    /// The peer's address and the local port, formatted once for all requests of the connection.
    peer_value: Option<HeaderValue>,
    port_value: HeaderValue,
}

impl ConnectionInfo {
    pub(crate) fn new(peer: IpAddr, port: u16, is_tls: bool) -> Self {
        Self { peer, is_tls, peer_value: address_value(peer), port_value: port.into() }
    }
}

/// The client, scheme and host of a request.
#[derive(Clone, Debug)]
pub(crate) struct Origin<'a> {
    connection_info: &'a ConnectionInfo,
    /// Whether a trusted proxy forwarded the request.
    is_from_trusted_proxy: bool,
    /// The original client's address.
    pub(crate) client: IpAddr,
    /// The entries of `X-Forwarded-For` from a trusted proxy.
    forwarded: Vec<Option<IpAddr>>,
    /// Whether the client connected with TLS, either to this gateway or to a trusted proxy.
    pub(crate) is_tls: bool,
    pub(crate) host: &'a str,
}

impl<'a> Origin<'a> {
    /// The origin of a request for `host` with these headers.
    pub(crate) fn new(
        connection_info: &'a ConnectionInfo,
        host: &'a str,
        header_map: &HeaderMap,
        settings: &GatewaySettings,
    ) -> Self {
        let is_from_trusted_proxy = settings.trusts(connection_info.peer);
        if !is_from_trusted_proxy {
            let client = connection_info.peer.to_canonical();
            let is_tls = connection_info.is_tls;
            return Self {
                connection_info,
                is_from_trusted_proxy,
                client,
                forwarded: Vec::new(),
                is_tls,
                host,
            };
        }
        let scheme = header_map.get(X_FORWARDED_PROTO).and_then(|scheme| scheme.to_str().ok());
        // Each proxy may have appended a scheme; the first one is the client's.
        let scheme = scheme.map(|schemes| schemes.split(',').next().unwrap_or_default().trim());
        let is_tls = scheme.map_or(connection_info.is_tls, |scheme| ["https", "wss"].contains(&scheme));
        let mut forwarded = Vec::new();
        for list in header_map.get_all(X_FORWARDED_FOR) {
            forwarded.extend(list.to_str().unwrap_or_default().split(',').map(|entry| address(entry.trim())));
        }
        Self {
            connection_info,
            is_from_trusted_proxy,
            client: client(connection_info.peer, header_map, settings),
            forwarded,
            is_tls,
            host,
        }
    }

    /// Selects the client's IP address as a middleware's `IpStrategy` specifies, for example from `X-Forwarded-For`.
    pub(crate) fn select(&self, strategy: &IpStrategy) -> Option<IpAddr> {
        strategy.select(self.client, self.connection_info.peer, &self.forwarded)
    }

    /// The scheme that the client used: `http` or `https`.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }

    /// Sets the forwarding headers of a request.
    pub(crate) fn set_forwarding_headers(&self, header_map: &mut HeaderMap) {
        let peer = self.connection_info.peer.to_canonical();
        let mut forwarded_for = String::new();
        if self.is_from_trusted_proxy {
            for previous in
                header_map.get_all(X_FORWARDED_FOR).iter().filter_map(|previous| previous.to_str().ok())
            {
                forwarded_for.push_str(previous);
                forwarded_for.push_str(", ");
            }
            if header_map.contains_key(FORWARDED) {
                let peer = if peer.is_ipv6() { format!("for=\"[{peer}]\"") } else { format!("for={peer}") };
                if let Ok(peer) = HeaderValue::from_str(&peer) {
                    header_map.append(FORWARDED, peer);
                }
            }
            let absent: Vec<&str> = [X_FORWARDED_PROTO, X_FORWARDED_HOST, X_FORWARDED_PORT]
                .into_iter()
                .filter(|name| !header_map.contains_key(*name))
                .collect();
            headers::remove(header_map, |name| {
                name == X_FORWARDED_FOR || name == X_REAL_IP || absent.contains(&name)
            });
        } else {
            // Strip all forwarding headers from an untrusted peer, because tasks may also trust ones that the gateway
            // does not set, such as `X-Forwarded-User`.
            headers::remove(header_map, |name| {
                name == X_REAL_IP || name == FORWARDED.as_str() || name.starts_with("x-forwarded-")
            });
        }
        let forwarded_for = if forwarded_for.is_empty() {
            self.connection_info.peer_value.clone()
        } else {
            HeaderValue::try_from(format!("{forwarded_for}{peer}")).ok()
        };
        let client = if self.client == peer {
            self.connection_info.peer_value.clone()
        } else {
            address_value(self.client)
        };
        let port = match self.is_tls {
            is_tls if is_tls == self.connection_info.is_tls => self.connection_info.port_value.clone(),
            true => HeaderValue::from_static("443"),
            false => HeaderValue::from_static("80"),
        };
        let fields = [
            (const { HeaderName::from_static(X_FORWARDED_FOR) }, forwarded_for),
            (const { HeaderName::from_static(X_REAL_IP) }, client),
            (
                const { HeaderName::from_static(X_FORWARDED_PROTO) },
                Some(HeaderValue::from_static(self.scheme())),
            ),
            (const { HeaderName::from_static(X_FORWARDED_HOST) }, headers::host_value(header_map, self.host)),
            (const { HeaderName::from_static(X_FORWARDED_PORT) }, Some(port)),
        ];
        for (name, value) in fields {
            if let Some(value) = value {
                header_map.entry(name).or_insert(value);
            }
        }
    }
}

/// The client of a request from `peer`: the last address in the forwarding chain that is not a trusted proxy.
pub(crate) fn client(peer: IpAddr, header_map: &HeaderMap, settings: &GatewaySettings) -> IpAddr {
    let mut client = peer.to_canonical();
    let fields = header_map
        .get_all(X_FORWARDED_FOR)
        .iter()
        .rev()
        .filter_map(|forwarded_for| forwarded_for.to_str().ok());
    for step in fields.flat_map(|forwarded_for| forwarded_for.split(',').rev()) {
        if !settings.trusts(client) {
            break;
        }
        let Some(previous) = address(step.trim()) else { break };
        client = previous;
    }
    client
}

fn address_value(address: IpAddr) -> Option<HeaderValue> {
    HeaderValue::try_from(address.to_canonical().to_string()).ok()
}

/// Parses an IP address, to which some proxies append a port.
fn address(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse::<IpAddr>().ok().or_else(with_port).map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The headers that a task receives when `peer` sends a request with these headers. `10.0.0.0/8` is trusted.
    fn introduced(peer: &str, is_tls: bool, fields: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut header_map = HeaderMap::new();
        for (name, value) in fields {
            header_map.append(*name, HeaderValue::from_static(value));
        }
        let settings = GatewaySettings { trusted: vec!["10.0.0.0/8".parse().expect("a block")], log: false };
        let port = if is_tls { 443 } else { 80 };
        let connection_info = ConnectionInfo::new(peer.parse().expect("an address"), port, is_tls);
        Origin::new(&connection_info, "a.test", &header_map, &settings)
            .set_forwarding_headers(&mut header_map);
        header_map
    }

    fn all(header_map: &HeaderMap, names: &[&str]) -> Vec<String> {
        let values = |name: &&str| {
            let values: Vec<&str> =
                header_map.get_all(*name).iter().filter_map(|value| value.to_str().ok()).collect();
            values.join(" + ")
        };
        names.iter().map(values).collect()
    }

    const CLAIMED_HEADERS: [(&str, &str); 6] = [
        ("x-forwarded-for", "1.2.3.4"),
        ("x-forwarded-for", "5.6.7.8:90, 10.0.0.2"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "b.test"),
        ("x-real-ip", "9.9.9.9"),
        ("forwarded", "for=1.2.3.4"),
    ];
    const NAMES: [&str; 6] =
        [X_FORWARDED_FOR, "x-real-ip", X_FORWARDED_PROTO, X_FORWARDED_HOST, X_FORWARDED_PORT, "forwarded"];

    #[test]
    fn a_client_cannot_pretend_to_be_another() {
        let others = [("x_forwarded_for", "1.2.3.4"), ("x-forwarded-user", "root"), ("x_real_ip", "1.2.3.4")];
        let header_map = introduced("::ffff:192.0.2.7", false, &[&CLAIMED_HEADERS[..], &others].concat());
        assert_eq!(all(&header_map, &NAMES), ["192.0.2.7", "192.0.2.7", "http", "a.test", "80", ""]);
        assert_eq!(header_map.len(), 5, "{header_map:?}");
    }

    #[test]
    fn a_trusted_proxy_names_its_client() {
        let header_map = introduced("10.0.0.1", false, &CLAIMED_HEADERS);
        let forwarded_for = "1.2.3.4, 5.6.7.8:90, 10.0.0.2, 10.0.0.1";
        let output = "for=1.2.3.4 + for=10.0.0.1";
        assert_eq!(all(&header_map, &NAMES), [forwarded_for, "5.6.7.8", "https", "b.test", "443", output]);
        let header_map = introduced("10.0.0.1", true, &[]);
        assert_eq!(all(&header_map, &NAMES), ["10.0.0.1", "10.0.0.1", "https", "a.test", "443", ""]);
        let header_map = introduced("10.0.0.1", true, &[(X_FORWARDED_FOR, "unknown, 10.0.0.3")]);
        assert_eq!(all(&header_map, &NAMES[..2]), ["unknown, 10.0.0.3, 10.0.0.1", "10.0.0.3"]);
    }
}
