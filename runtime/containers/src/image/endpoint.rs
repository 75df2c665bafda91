//! Parses registry addresses given as a host, a URL or a CIDR range.

use std::net::IpAddr;

use super::{Result, rejected_error};

/// A registry or mirror, as a user wrote it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// The host, with its port if not standard.
    pub host: String,
    /// Whether the URL's scheme is `https`; `None` if the user gave no scheme.
    pub tls: Option<bool>,
}

impl Endpoint {
    /// Parses `host`, `host:port`, or a URL without a path.
    ///
    /// # Errors
    /// If there is a path, another scheme, or no host.
    pub fn parse(text: &str) -> Result<Self> {
        let lower = text.trim().to_ascii_lowercase();
        let (tls, standard, host) = match lower.split_once("://") {
            Some(("https", host)) => (Some(true), ":443", host),
            Some(("http", host)) => (Some(false), ":80", host),
            Some(_) => return rejected_error(format!("`{text}`"), "the scheme must be https or http"),
            None => (None, "", &*lower),
        };
        let host = host.trim_end_matches('/');
        let host = host.strip_suffix(standard).unwrap_or(host);
        if host.is_empty() || host.contains(['/', '?', '#', '@', ' ', '"']) {
            return rejected_error(
                format!("`{text}`"),
                "expected HOST, HOST:PORT or https://HOST:PORT, without a path",
            );
        }
        Ok(Self { host: host.to_owned(), tls })
    }
}

/// The host of `host[:port]`, without the brackets of an IPv6 address.
pub(super) fn strip_port(registry: &str) -> &str {
    match registry.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => registry.split(':').next().unwrap_or_default(),
    }
}

/// Whether an address is in a CIDR range such as `10.0.0.0/8`.
pub(super) fn cidr_contains(network: &str, address: IpAddr) -> bool {
    let parse = || {
        let (base, length) = network.split_once('/')?;
        Some((base.parse::<IpAddr>().ok()?, length.parse::<u32>().ok()?))
    };
    let has_same_prefix = |one: u128, other: u128, unused: Option<u32>| {
        unused.is_some_and(|unused| (one ^ other).checked_shr(unused).unwrap_or(0) == 0)
    };
    match (parse(), address) {
        (Some((IpAddr::V4(base), length)), IpAddr::V4(address)) => {
            has_same_prefix(base.to_bits().into(), address.to_bits().into(), 32_u32.checked_sub(length))
        }
        (Some((IpAddr::V6(base), length)), IpAddr::V6(address)) => {
            has_same_prefix(base.to_bits(), address.to_bits(), 128_u32.checked_sub(length))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_hosts_or_urls_without_a_path() {
        for (text, host, tls) in [
            ("mirror.lan:5000", "mirror.lan:5000", None),
            ("https://mirror.lan", "mirror.lan", Some(true)),
            ("https://Mirror.lan:443/", "mirror.lan", Some(true)),
            ("http://mirror.lan:5000/", "mirror.lan:5000", Some(false)),
            ("http://[::1]:80", "[::1]", Some(false)),
        ] {
            assert_eq!(Endpoint::parse(text).unwrap(), Endpoint { host: host.into(), tls }, "{text}");
        }
        for text in ["", "https://", "ftp://mirror.lan", "https://mirror.lan/v2", "https://u:p@mirror.lan"] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_network_covers_its_addresses() {
        for (network, address, covered) in [
            ("10.0.0.0/8", "10.9.8.7", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("192.168.1.4/32", "192.168.1.4", true),
            ("192.168.1.4/32", "192.168.1.5", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("::/0", "fd00::1", true),
            ("fd00::/8", "fd12::1", true),
            ("fd00::/8", "fe80::1", false),
            ("10.0.0.0/33", "10.0.0.0", false),
            ("10.0.0.0", "10.0.0.0", false),
            ("::/0", "1.2.3.4", false),
        ] {
            assert_eq!(cidr_contains(network, address.parse().unwrap()), covered, "{network} {address}");
        }
    }
}
