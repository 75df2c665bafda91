//! The settings that all gateways of a cluster share.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// Settings of all gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewaySettings {
    /// Proxies in front of the gateways whose forwarding headers are trusted.
    pub trusted: Vec<AddressBlock>,
    /// Whether the access log is enabled.
    pub log: bool,
}

impl GatewaySettings {
    /// Whether an address is that of a trusted proxy.
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.trusted.iter().any(|block| block.contains(address))
    }
}

/// The equivalent of Traefik's static configuration: which services' labels are read, and the names they can use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelSettings {
    /// Whether a service needs `traefik.enable=true`.
    pub requires_enable: bool,
    /// An expression that a service's labels must satisfy; may be empty.
    pub constraints: String,
    /// Additional Traefik entry point names that mean port 80.
    pub http_entry_points: Vec<String>,
    /// Additional Traefik entry point names that mean port 443.
    pub https_entry_points: Vec<String>,
    /// The names of entry points that gateways do not serve.
    pub unserved_entry_points: Vec<String>,
    /// The names of the middlewares that run before each router's own middlewares.
    pub default_middlewares: Vec<String>,
    /// The names of Traefik TLS options that are ignored, instead of blocking the routers that use them.
    pub ignored_tls_options: Vec<String>,
}

/// A CIDR block, such as `10.0.0.0/8` or `fd00::/8`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct AddressBlock {
    base: IpAddr,
    prefix: u8,
}

/// The error for text that is not a CIDR block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseAddressBlockError(String);

impl fmt::Display for ParseAddressBlockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` is not a CIDR block or an IP address, such as 10.0.0.0/8 or 192.0.2.1", self.0)
    }
}

impl std::error::Error for ParseAddressBlockError {}

impl AddressBlock {
    /// Whether the block contains an address. IPv4-mapped IPv6 addresses are treated as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        network_address(address.to_canonical(), self.prefix) == Some(self.base)
    }
}

/// The network address of `address` for this prefix length; `None` if the prefix is too long.
fn network_address(address: IpAddr, prefix: u8) -> Option<IpAddr> {
    // For a /0 prefix, `checked_shl` returns `None`, so the mask falls back to zero.
    Some(match address {
        IpAddr::V4(address) => {
            let host_bits = 32u32.checked_sub(prefix.into())?;
            Ipv4Addr::from(u32::from(address) & u32::MAX.checked_shl(host_bits).unwrap_or(0)).into()
        }
        IpAddr::V6(address) => {
            let host_bits = 128u32.checked_sub(prefix.into())?;
            Ipv6Addr::from(u128::from(address) & u128::MAX.checked_shl(host_bits).unwrap_or(0)).into()
        }
    })
}

impl FromStr for AddressBlock {
    type Err = ParseAddressBlockError;

    fn from_str(text: &str) -> Result<Self, ParseAddressBlockError> {
        let read = || {
            let (address, prefix) = text.split_once('/').unwrap_or((text, ""));
            let address = address.parse::<IpAddr>().ok()?.to_canonical();
            let prefix = match prefix {
                "" if text.ends_with('/') => return None,
                "" if address.is_ipv4() => 32,
                "" => 128,
                given => given.parse().ok()?,
            };
            Some(Self { base: network_address(address, prefix)?, prefix })
        };
        read().ok_or_else(|| ParseAddressBlockError(text.to_owned()))
    }
}

impl fmt::Display for AddressBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_single = self.prefix == if self.base.is_ipv4() { 32 } else { 128 };
        if is_single { write!(f, "{}", self.base) } else { write!(f, "{}/{}", self.base, self.prefix) }
    }
}

impl From<AddressBlock> for String {
    fn from(block: AddressBlock) -> Self {
        block.to_string()
    }
}

impl TryFrom<String> for AddressBlock {
    type Error = ParseAddressBlockError;

    fn try_from(text: String) -> Result<Self, ParseAddressBlockError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidr_blocks_are_parsed_and_contain_their_addresses() {
        for (text, rendered, inside, outside) in [
            ("10.1.2.3/8", "10.0.0.0/8", "10.255.0.1", "11.0.0.0"),
            ("192.0.2.1", "192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"),
            ("192.0.2.1/32", "192.0.2.1", "192.0.2.1", "::1"),
            ("0.0.0.0/0", "0.0.0.0/0", "203.0.113.9", "::1"),
            ("fd00::1/8", "fd00::/8", "fdff::2", "fe00::"),
            ("::/0", "::/0", "2001:db8::1", "192.0.2.1"),
            ("::1", "::1", "::1", "::2"),
        ] {
            let block: AddressBlock = text.parse().expect(text);
            assert_eq!(block.to_string(), rendered);
            assert_eq!(block.to_string().parse(), Ok(block));
            assert!(block.contains(inside.parse().expect(inside)), "{text} {inside}");
            assert!(!block.contains(outside.parse().expect(outside)), "{text} {outside}");
        }
        for text in ["", "/8", "10.0.0.0/", "10.0.0.0/33", "::/129", "10.0.0/8", "10.0.0.0/8/8", "a.test"] {
            let error = text.parse::<AddressBlock>().expect_err(text);
            assert!(error.to_string().contains("is not a CIDR block"), "{error}");
        }
    }
}
