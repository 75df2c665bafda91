//! The `egress-target` setting: the destination of the probe that checks outbound connectivity from containers.

use anyhow::{Result, ensure};
use std::str::FromStr;

/// The destination of the probe that checks outbound connectivity from containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EgressTarget {
    /// The host's DNS server, or else another node.
    Automatic,
    /// The probe is disabled.
    None,
    /// `HOST:PORT`: a DNS query for port 53, and otherwise a TCP connection.
    Address(String),
}

impl FromStr for EgressTarget {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "" => return Ok(Self::Automatic),
            "none" => return Ok(Self::None),
            _ => {}
        }
        let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && !host.contains(['/', ' ']) && port.parse::<u16>().is_ok_and(|port| port != 0)
        });
        ensure!(is_valid, "`{}` is not an egress target; expected HOST:PORT or `none`", text.escape_debug());
        Ok(Self::Address(text.into()))
    }
}

impl EgressTarget {
    /// The `requested` target, or `self` if none is requested.
    pub fn with_override(&self, requested: &str) -> Result<Self> {
        if requested.is_empty() { Ok(self.clone()) } else { requested.parse() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_needs_a_host_and_a_port() {
        for valid in ["", "none", "192.0.2.1:53", "files.test:443"] {
            assert!(valid.parse::<EgressTarget>().is_ok(), "{valid}");
        }
        for invalid in ["192.0.2.1", ":53", "files.test:0", "http://files.test:80", "files.test:http"] {
            assert!(invalid.parse::<EgressTarget>().is_err(), "{invalid}");
        }
    }
}
