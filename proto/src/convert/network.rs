//! Conversions for subnets.

use super::{Invalid, Problem, nested};
use crate::v1 as pb;
use rswarm_control::model::Subnet;
use std::net::Ipv4Addr;

nested! { Subnet = pb::Subnet; }

impl From<&Subnet> for pb::Subnet {
    fn from(subnet: &Subnet) -> Self {
        Self { base: u32::from(subnet.base()), prefix: u32::from(subnet.prefix_len()) }
    }
}

impl TryFrom<pb::Subnet> for Subnet {
    type Error = Invalid;

    fn try_from(wire: pb::Subnet) -> Result<Self, Invalid> {
        let pb::Subnet { base, prefix } = wire;
        let subnet =
            u8::try_from(prefix).ok().and_then(|prefix| Self::new(Ipv4Addr::from(base), prefix).ok());
        subnet.ok_or_else(|| {
            let problem = format!("{}/{prefix} is not a subnet", Ipv4Addr::from(base));
            Invalid::new("prefix", Problem::Malformed(problem))
        })
    }
}
