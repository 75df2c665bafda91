//! Container options whose wire form differs from the model.

use super::{Invalid, OnWire, field, pair};
use crate::v1 as pb;
use rswarm_control::model::{ApiSocket, DnsConfig, Seccomp, Userns};
use std::net::IpAddr;

pair!((String, IpAddr) = pb::HostEntry { name, address });

impl OnWire<(Vec<String>, Vec<String>, Vec<String>)> for DnsConfig {
    fn to_wire(&self) -> (Vec<String>, Vec<String>, Vec<String>) {
        (self.servers.to_wire(), self.search.clone(), self.options.clone())
    }

    fn from_wire(
        (servers, search, options): (Vec<String>, Vec<String>, Vec<String>),
    ) -> Result<Self, Invalid> {
        Ok(Self { servers: field("dns_servers", servers)?, search, options })
    }
}

/// Encoded as the custom seccomp profile; empty if filtering is disabled.
impl OnWire<Option<String>> for Seccomp {
    fn to_wire(&self) -> Option<String> {
        match self {
            Self::Default => None,
            Self::Unconfined => Some(String::new()),
            Self::Custom(text) => Some(text.clone()),
        }
    }

    fn from_wire(wire: Option<String>) -> Result<Self, Invalid> {
        Ok(match wire {
            None => Self::Default,
            Some(text) if text.is_empty() => Self::Unconfined,
            Some(text) => Self::Custom(text),
        })
    }
}

/// Encoded as a flag that is set if the container's dedicated API socket allows writes.
impl OnWire<Option<bool>> for ApiSocket {
    fn to_wire(&self) -> Option<bool> {
        match self {
            Self::Node => None,
            Self::Viewer => Some(false),
            Self::Admin => Some(true),
        }
    }

    fn from_wire(is_admin: Option<bool>) -> Result<Self, Invalid> {
        Ok(match is_admin {
            None => Self::Node,
            Some(false) => Self::Viewer,
            Some(true) => Self::Admin,
        })
    }
}

/// Encoded as a flag that is set if the container has its own user namespace.
impl OnWire<bool> for Userns {
    fn to_wire(&self) -> bool {
        *self == Self::Auto
    }

    fn from_wire(auto: bool) -> Result<Self, Invalid> {
        Ok(if auto { Self::Auto } else { Self::Host })
    }
}
