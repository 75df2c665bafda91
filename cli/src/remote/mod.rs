//! Selects the daemon that a command talks to: a local socket, or a node that is reached over SSH.

pub(crate) mod contexts;
pub mod dial_stdio;
mod docker;

use crate::Failure;
use anyhow::{Context as _, Result};
use contexts::ContextFile;
use rswarm_client::DEFAULT_SOCKET;
use rswarm_client::ssh::SshAddress;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The address of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DaemonAddress {
    /// A socket on this machine.
    Unix(PathBuf),
    /// A node that is reached over SSH.
    Ssh(SshAddress),
}

impl FromStr for DaemonAddress {
    type Err = rswarm_client::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix("unix://") {
            Some(path) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            _ => text.parse().map(Self::Ssh),
        }
    }
}

impl fmt::Display for DaemonAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Ssh(address) => address.fmt(f),
        }
    }
}

/// The options that select a daemon.
#[derive(Debug, clap::Args)]
pub struct DaemonSelector {
    /// Daemon socket to connect to [env: RSWARM_SOCKET] [default: /run/rswarm/rswarm.sock]
    #[arg(long, global = true, value_name = "PATH", help_heading = "Global options")]
    socket: Option<PathBuf>,
    /// Node to connect to, such as ssh://root@n1; goes before the command [env: RSWARM_HOST]
    #[arg(short = 'H', value_name = "URL", help_heading = "Global options")]
    daemon_address: Option<DaemonAddress>,
    /// Named context to use; goes before the command [env: RSWARM_CONTEXT]
    #[arg(long, value_name = "NAME", help_heading = "Global options")]
    context: Option<String>,
}

impl DaemonSelector {
    /// The selected daemon. Options take precedence over `RSWARM_SOCKET`, `RSWARM_HOST`, `RSWARM_CONTEXT` and the
    /// current context, in that order.
    ///
    /// # Errors
    /// If the selection is ambiguous or invalid. It never falls back to another daemon.
    pub fn resolve(self) -> Result<DaemonAddress> {
        match (self.socket, self.daemon_address, self.context) {
            (Some(socket), None, None) => Ok(DaemonAddress::Unix(socket)),
            (None, Some(address), None) => Ok(address),
            (None, None, Some(name)) => ContextFile::load()?.address(&name),
            (None, None, None) => match (variable("RSWARM_SOCKET")?, variable("RSWARM_HOST")?) {
                (Some(socket), _) => Ok(DaemonAddress::Unix(socket.into())),
                (None, Some(host)) => host.to_string_lossy().parse().context("invalid RSWARM_HOST"),
                (None, None) => {
                    let (file, name) = (ContextFile::load()?, variable("RSWARM_CONTEXT")?);
                    file.address(
                        &name.as_deref().map_or(file.current().into(), |name| name.to_string_lossy()),
                    )
                }
            },
            _ => Err(Failure::usage_error("use only one of -H, --context and --socket").into()),
        }
    }

    /// The socket for a command that always acts on this machine, whatever the current context is.
    ///
    /// # Errors
    /// If an option selects another machine.
    pub fn local_socket(self) -> Result<PathBuf> {
        if self.daemon_address.is_some() || self.context.is_some() {
            return Err(Failure::usage_error(
                "this command acts on this machine, so -H and --context do not apply",
            )
            .into());
        }
        match self.socket {
            Some(socket) => Ok(socket),
            None => Ok(variable("RSWARM_SOCKET")?.unwrap_or_else(|| DEFAULT_SOCKET.into()).into()),
        }
    }
}

/// An empty variable is an error, because it is usually a missing CI secret, and another daemon would get the command.
fn variable(name: &str) -> Result<Option<OsString>> {
    match std::env::var_os(name) {
        Some(value) if value.is_empty() => {
            Err(Failure::usage_error(format!("{name} is empty; give it a value or unset it")).into())
        }
        value => Ok(value),
    }
}
