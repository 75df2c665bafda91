//! `rswarm join --token TOKEN ADDR:2377`

use super::node::AvailabilityArg;
use super::start::{DaemonOptions, ensure_daemon};
use crate::doctor::{self, ProbeOptions};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Join a cluster as a worker or manager
#[derive(Debug, clap::Args)]
pub struct Join {
    /// Manager addresses; the first one that responds is used
    #[arg(required = true, value_name = "HOST:PORT")]
    addrs: Vec<String>,
    /// Join token, as printed by `rswarm join-token` on a manager
    #[arg(long, env = "RSWARM_TOKEN", hide_env_values = true)]
    token: String,
    /// Address or interface advertised to other nodes
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface to listen on
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Availability of the node
    #[arg(long, value_enum, default_value_t)]
    availability: AvailabilityArg,
    #[command(flatten)]
    daemon: DaemonOptions,
    #[command(flatten)]
    probe: ProbeOptions,
}

impl Join {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        check_token(&self.token)?;
        let started = ensure_daemon(cx, &self.daemon)?;
        let request = pb::JoinRequest {
            token: self.token,
            addrs: self.addrs.iter().map(|addr| with_default_port(addr)).collect(),
            advertise_addr: self.advertise_addr.unwrap_or_default(),
            listen_addr: self.listen_addr,
            availability: pb::Availability::from(self.availability).into(),
            egress_target: self.probe.probe_target(),
        };
        let mut client = cx.client().await?;
        let response = client.local.join(request).await;
        if response.is_err() {
            started.stop_unused_daemon(&mut client).await;
        }
        let response = response.into_message().context("cannot join the cluster")?;
        doctor::print_failed_checks(cx, &response.warnings)?;
        let role = if response.role() == pb::Role::Manager { "manager" } else { "worker" };
        writeln!(cx.out, "This node joined a cluster as a {role}.")?;
        Ok(())
    }
}

/// Rejects a token that was truncated while copying, before a daemon is started.
fn check_token(token: &str) -> Result<(), Failure> {
    let parts: Vec<&str> = token.split('-').collect();
    match parts.as_slice() {
        ["RSWTKN", "1", digest, secret] if !digest.is_empty() && !secret.is_empty() => Ok(()),
        ["RSWTKN", version, ..] if *version != "1" && parts.len() == 4 => {
            Err(Failure::general(format!("unsupported join token version {version}"))
                .with_help("install the version of rswarm that the cluster runs"))
        }
        _ => Err(Failure::general("invalid or incomplete join token: expected RSWTKN-1-DIGEST-SECRET")
            .with_help("print it on a manager with `rswarm join-token worker`")),
    }
}

/// The address with the default port, if it has none.
fn with_default_port(addr: &str) -> String {
    let has_port = match addr.rsplit_once(':') {
        Some((host, port)) => port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']')),
        None => false,
    };
    match (has_port, addr.parse::<std::net::Ipv6Addr>()) {
        (true, _) => addr.into(),
        (false, Ok(_)) => format!("[{addr}]:2377"),
        (false, Err(_)) => format!("{addr}:2377"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_tokens_are_rejected() {
        assert!(check_token("RSWTKN-1-abc-def").is_ok());
        for token in ["", "RSWTKN-1-abc", "RSWTKN-1-abc-", "SWMTKN-1-abc-def", "hello"] {
            let error = check_token(token).expect_err(token);
            assert!(error.to_string().contains("invalid or incomplete join token"), "{error}");
        }
        assert!(check_token("RSWTKN-2-abc-def").expect_err("2").to_string().contains("token version 2"));
    }

    #[test]
    fn the_default_port_is_added() {
        for (addr, with) in [
            ("10.0.0.1", "10.0.0.1:2377"),
            ("10.0.0.1:99", "10.0.0.1:99"),
            ("n1.example", "n1.example:2377"),
            ("fd00::1", "[fd00::1]:2377"),
            ("[fd00::1]:99", "[fd00::1]:99"),
        ] {
            assert_eq!(with_default_port(addr), with);
        }
    }
}
