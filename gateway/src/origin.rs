//! Where a request comes from, and the address that its client has asked for. The word of trusted proxies counts; anybody
//! else could write anything.

use crate::headers;
use http::header::{FORWARDED, HeaderMap, HeaderName, HeaderValue};
use rswarm_routes::{GatewaySettings, IpStrategy};
use std::net::{IpAddr, SocketAddr};

/// The addresses on the way of a request, the client's first.
const FOR: &str = "x-forwarded-for";
/// The client's address.
const CLIENT: &str = "x-real-ip";
/// `http` or `https`.
const SCHEME: &str = "x-forwarded-proto";
/// The host that the client has asked for.
const HOST: &str = "x-forwarded-host";
/// The port that the client has asked.
const PORT: &str = "x-forwarded-port";

/// How a request has arrived at the gateway.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    /// The address that has sent it.
    pub(crate) peer: IpAddr,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
}

/// The address by which a request came.
#[derive(Clone, Debug)]
pub(crate) struct Origin<'a> {
    arrival: Arrival,
    /// Whether a trusted proxy has passed the request on.
    is_passed_on: bool,
    /// The client itself.
    client: IpAddr,
    /// The entries of `X-Forwarded-For` from a trusted proxy.
    forwarded: Vec<Option<IpAddr>>,
    /// Whether the client uses TLS, perhaps only up to a trusted proxy.
    pub(crate) is_tls: bool,
    pub(crate) host: &'a str,
}

impl<'a> Origin<'a> {
    /// The origin of a request with this head for `host`.
    pub(crate) fn new(arrival: Arrival, host: &'a str, head: &HeaderMap, settings: &GatewaySettings) -> Self {
        let is_passed_on = settings.trusts(arrival.peer);
        let scheme = head.get(SCHEME).filter(|_| is_passed_on).and_then(|scheme| scheme.to_str().ok());
        // Each proxy may have added its own; the first is the client's.
        let scheme = scheme.map(|schemes| schemes.split(',').next().unwrap_or_default().trim());
        let is_tls = scheme.map_or(arrival.is_tls, |scheme| ["https", "wss"].contains(&scheme));
        let mut forwarded = Vec::new();
        for list in head.get_all(FOR).iter().filter(|_| is_passed_on) {
            forwarded.extend(list.to_str().unwrap_or_default().split(',').map(|entry| address(entry.trim())));
        }
        Self { arrival, is_passed_on, client: client(arrival.peer, head, settings), forwarded, is_tls, host }
    }

    /// The address that stands for the client under a strategy.
    pub(crate) fn select(&self, strategy: &IpStrategy) -> Option<IpAddr> {
        strategy.select(self.client, self.arrival.peer, &self.forwarded)
    }

    /// `http` or `https`.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }

    /// Says in a request's head where it comes from.
    pub(crate) fn introduce(&self, head: &mut HeaderMap) {
        let peer = self.arrival.peer.to_canonical();
        let mut way = String::new();
        if self.is_passed_on {
            for before in head.get_all(FOR).iter().filter_map(|before| before.to_str().ok()) {
                way.push_str(before);
                way.push_str(", ");
            }
            if head.contains_key(FORWARDED) {
                let peer = if peer.is_ipv6() { format!("for=\"[{peer}]\"") } else { format!("for={peer}") };
                if let Ok(peer) = HeaderValue::from_str(&peer) {
                    head.append(FORWARDED, peer);
                }
            }
            let absent: Vec<&str> =
                [SCHEME, HOST, PORT].into_iter().filter(|name| !head.contains_key(*name)).collect();
            headers::remove(head, |name| name == FOR || name == CLIENT || absent.contains(&name));
        } else {
            // Tasks may also believe others than the gateway's own, such as a prefix or a user.
            headers::remove(head, |name| {
                name == CLIENT || name == FORWARDED.as_str() || name.starts_with("x-forwarded-")
            });
        }
        way.push_str(&peer.to_string());
        let port = match self.is_tls {
            is_tls if is_tls == self.arrival.is_tls => self.arrival.port,
            true => 443,
            false => 80,
        };
        let fields = [
            (const { HeaderName::from_static(FOR) }, HeaderValue::try_from(way)),
            (const { HeaderName::from_static(CLIENT) }, HeaderValue::try_from(self.client.to_string())),
            (const { HeaderName::from_static(SCHEME) }, Ok(HeaderValue::from_static(self.scheme()))),
            (const { HeaderName::from_static(HOST) }, HeaderValue::from_str(self.host)),
            (const { HeaderName::from_static(PORT) }, Ok(HeaderValue::from(port))),
        ];
        for (name, value) in fields {
            if let Ok(value) = value {
                head.entry(name).or_insert(value);
            }
        }
    }
}

/// The client of a request that `peer` has sent: the last address on its way that is not of a trusted proxy.
pub(crate) fn client(peer: IpAddr, head: &HeaderMap, settings: &GatewaySettings) -> IpAddr {
    let mut client = peer.to_canonical();
    let fields = head.get_all(FOR).iter().rev().filter_map(|way| way.to_str().ok());
    for step in fields.flat_map(|way| way.split(',').rev()) {
        if !settings.trusts(client) {
            break;
        }
        let Some(before) = address(step.trim()) else { break };
        client = before;
    }
    client
}

/// An address, which some proxies write with its port.
fn address(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse::<IpAddr>().ok().or_else(with_port).map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A head with these fields, as a task gets it from a peer. `10.0.0.0/8` is trusted.
    fn introduced(peer: &str, is_tls: bool, fields: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut head = HeaderMap::new();
        for (name, value) in fields {
            head.append(*name, HeaderValue::from_static(value));
        }
        let settings = GatewaySettings { trusted: vec!["10.0.0.0/8".parse().expect("a block")], log: false };
        let port = if is_tls { 443 } else { 80 };
        let arrival = Arrival { peer: peer.parse().expect("an address"), port, is_tls };
        Origin::new(arrival, "a.test", &head, &settings).introduce(&mut head);
        head
    }

    fn all(head: &HeaderMap, names: &[&str]) -> Vec<String> {
        let values = |name: &&str| {
            let values: Vec<&str> =
                head.get_all(*name).iter().filter_map(|value| value.to_str().ok()).collect();
            values.join(" + ")
        };
        names.iter().map(values).collect()
    }

    const SAID: [(&str, &str); 6] = [
        ("x-forwarded-for", "1.2.3.4"),
        ("x-forwarded-for", "5.6.7.8:90, 10.0.0.2"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "b.test"),
        ("x-real-ip", "9.9.9.9"),
        ("forwarded", "for=1.2.3.4"),
    ];
    const NAMES: [&str; 6] = [FOR, "x-real-ip", SCHEME, HOST, PORT, "forwarded"];

    #[test]
    fn a_client_cannot_pretend_to_be_another() {
        let others = [("x_forwarded_for", "1.2.3.4"), ("x-forwarded-user", "root"), ("x_real_ip", "1.2.3.4")];
        let head = introduced("::ffff:192.0.2.7", false, &[&SAID[..], &others].concat());
        assert_eq!(all(&head, &NAMES), ["192.0.2.7", "192.0.2.7", "http", "a.test", "80", ""]);
        assert_eq!(head.len(), 5, "{head:?}");
    }

    #[test]
    fn a_trusted_proxy_names_its_client() {
        let head = introduced("10.0.0.1", false, &SAID);
        let way = "1.2.3.4, 5.6.7.8:90, 10.0.0.2, 10.0.0.1";
        let said = "for=1.2.3.4 + for=10.0.0.1";
        assert_eq!(all(&head, &NAMES), [way, "5.6.7.8", "https", "b.test", "443", said]);
        let head = introduced("10.0.0.1", true, &[]);
        assert_eq!(all(&head, &NAMES), ["10.0.0.1", "10.0.0.1", "https", "a.test", "443", ""]);
        let head = introduced("10.0.0.1", true, &[(FOR, "unknown, 10.0.0.3")]);
        assert_eq!(all(&head, &NAMES[..2]), ["unknown, 10.0.0.3, 10.0.0.1", "10.0.0.3"]);
    }
}
