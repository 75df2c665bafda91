//! IPv4 subnets.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

/// An aligned block of IPv4 addresses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subnet {
    base: Ipv4Addr,
    prefix: u8,
}

/// The error for an invalid subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid subnet: expected A.B.C.D/PREFIX with no host bits set, for example 10.1.0.0/24")]
pub struct ParseSubnetError;

impl Subnet {
    /// # Errors
    /// If `prefix` exceeds 32 or `base` has host bits set.
    pub fn new(base: Ipv4Addr, prefix: u8) -> Result<Self, ParseSubnetError> {
        let aligned = prefix <= 32 && u64::from(u32::from(base)).is_multiple_of(1u64 << (32 - prefix));
        if aligned { Ok(Self { base, prefix }) } else { Err(ParseSubnetError) }
    }

    /// The first address, which identifies the block.
    pub fn base(self) -> Ipv4Addr {
        self.base
    }

    /// Number of leading bits that all addresses share, 0 to 32.
    pub fn prefix_len(self) -> u8 {
        self.prefix
    }

    /// Number of addresses in the block, network and broadcast addresses included.
    pub fn size(self) -> u64 {
        1u64 << (32 - self.prefix)
    }

    /// The address at `offset` from the base, if the block is that large.
    pub fn nth_address(self, offset: u64) -> Option<Ipv4Addr> {
        let sum = u64::from(u32::from(self.base)) + offset;
        (offset < self.size())
            .then(|| Ipv4Addr::from(u32::try_from(sum).expect("an aligned block ends below 2^32")))
    }

    /// Whether the block contains `address`.
    pub fn contains(self, address: Ipv4Addr) -> bool {
        let base = u64::from(u32::from(self.base));
        let address = u64::from(u32::from(address));
        address >= base && address < base + self.size()
    }

    /// Whether the two blocks share an address.
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.base) || other.contains(self.base)
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

impl fmt::Debug for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Subnet {
    type Err = ParseSubnetError;

    fn from_str(text: &str) -> Result<Self, ParseSubnetError> {
        let (base, prefix) = text.split_once('/').ok_or(ParseSubnetError)?;
        Self::new(base.parse().map_err(|_| ParseSubnetError)?, prefix.parse().map_err(|_| ParseSubnetError)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_parse_and_print() {
        for text in ["10.0.0.0/8", "10.0.1.0/24", "0.0.0.0/0", "255.255.255.255/32"] {
            assert_eq!(text.parse::<Subnet>().expect(text).to_string(), text);
        }
        for text in ["", "10.0.0.0", "10.0.0.1/24", "10.0.0.0/33", "10.0.0/8", "a/b"] {
            assert_eq!(text.parse::<Subnet>(), Err(ParseSubnetError), "{text}");
        }
    }

    #[test]
    fn the_highest_subnet_does_not_overflow() {
        let last: Subnet = "255.255.255.0/24".parse().expect("a subnet");
        assert_eq!(last.nth_address(255), Some(Ipv4Addr::BROADCAST));
        assert_eq!(last.nth_address(256), None);
        assert!(last.contains(Ipv4Addr::BROADCAST));
    }

    #[test]
    fn overlap_is_mutual() {
        let case = |a: &str, b: &str| {
            let a: Subnet = a.parse().expect(a);
            let b: Subnet = b.parse().expect(b);
            assert_eq!(a.overlaps(b), b.overlaps(a));
            a.overlaps(b)
        };
        assert!(case("10.0.0.0/8", "10.3.0.0/24"));
        assert!(!case("10.0.0.0/24", "10.0.1.0/24"));
    }
}
