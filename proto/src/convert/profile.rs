//! Container options whose wire form differs from the model.

use super::{Invalid, OnWire, Problem, field, pair};
use crate::v1 as pb;
use rswarm_control::model::{ApiSocket, DnsConfig, Seccomp, TaskField, Userns};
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

/// Encoded as an optional admin flag, plus a role name for the operator and editor roles, which were added later. A
/// daemon that does not know the name falls back to the viewer role.
impl OnWire<(Option<bool>, String)> for ApiSocket {
    fn to_wire(&self) -> (Option<bool>, String) {
        match self {
            Self::Node => (None, String::new()),
            Self::Viewer => (Some(false), String::new()),
            Self::Operator | Self::Editor => (Some(false), self.name().to_owned()),
            Self::Admin => (Some(true), String::new()),
        }
    }

    fn from_wire((is_admin, role): (Option<bool>, String)) -> Result<Self, Invalid> {
        Ok(match (is_admin, Self::from_name(&role)) {
            (None, _) => Self::Node,
            (Some(false), Some(role @ (Self::Operator | Self::Editor))) => role,
            (Some(false), _) => Self::Viewer,
            (Some(true), _) => Self::Admin,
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

impl OnWire<String> for TaskField {
    fn to_wire(&self) -> String {
        self.word().to_owned()
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        Ok(wire.parse::<Self>().map_err(Problem::Malformed)?)
    }
}
