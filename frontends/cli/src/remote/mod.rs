//! Selects the daemon that a command talks to: a local socket, or a node that is reached over SSH or TLS.

pub(crate) mod contexts;
pub(crate) mod credentials;
pub mod dial_stdio;
pub(crate) mod docker;
pub(crate) mod managers;
pub(crate) mod target;

pub use target::Target;

use crate::Failure;
use anyhow::{Context as _, Result};
use contexts::ContextFile;
use rswarm_client::ssh::SshAddress;
use rswarm_client::tls::ApiAddress;
use rswarm_client::{DEFAULT_SOCKET, parse_namespace};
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
    /// A manager's TLS API endpoint (its `api-addr` setting).
    Api(ApiAddress),
}

impl FromStr for DaemonAddress {
    type Err = rswarm_client::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix("unix://") {
            Some(path) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            _ if text.starts_with("tcp://") || text.starts_with("https://") => text.parse().map(Self::Api),
            _ => text.parse().map(Self::Ssh),
        }
    }
}

impl fmt::Display for DaemonAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Ssh(address) => address.fmt(f),
            Self::Api(address) => address.fmt(f),
        }
    }
}

/// The options that select a daemon.
#[derive(Debug, clap::Args)]
pub struct DaemonSelector {
    /// Daemon socket to connect to [env: RSWARM_SOCKET] [default: /run/rswarm/rswarm.sock]
    #[arg(long, global = true, value_name = "PATH", help_heading = "Global options")]
    socket: Option<PathBuf>,
    /// Node to connect to, as ssh://root@n1 or tcp://n1; goes before the command [env: RSWARM_HOST]
    #[arg(short = 'H', long = "host", value_name = "URL", help_heading = "Global options")]
    daemon_address: Option<DaemonAddress>,
    /// Named context to use; goes before the command [env: RSWARM_CONTEXT]
    #[arg(long, value_name = "NAME", help_heading = "Global options")]
    context: Option<String>,
    /// Namespace to act in, or '*' for all [env: RSWARM_NAMESPACE]
    #[arg(long = "namespace", global = true, value_name = "NAMESPACE", value_parser = parse_namespace, help_heading = "Global options")]
    selected_namespace: Option<String>,
}

impl DaemonSelector {
    /// The selected daemon. Options take precedence over `RSWARM_SOCKET`, `RSWARM_HOST`, `RSWARM_CONTEXT` and the
    /// current context, in that order.
    ///
    /// # Errors
    /// If the selection is ambiguous or invalid. It never falls back to another daemon.
    pub fn resolve(self) -> Result<Target> {
        let namespace = match self.selected_namespace {
            Some(namespace) => Some(namespace),
            None => env_var("RSWARM_NAMESPACE")?
                .map(|name| parse_namespace(&name.to_string_lossy()))
                .transpose()
                .context("cannot use RSWARM_NAMESPACE")?,
        };
        let direct = |address| Ok(Target::new(address, None, namespace.clone()));
        let from_context = |name: Option<String>| {
            let file = ContextFile::load()?;
            let name = name.unwrap_or_else(|| file.current().to_owned());
            Ok(Target::new(file.address(&name)?, Some(name), namespace.clone()))
        };
        match (self.socket, self.daemon_address, self.context) {
            (Some(socket), None, None) => direct(DaemonAddress::Unix(socket)),
            (None, Some(address), None) => direct(address),
            (None, None, Some(name)) => from_context(Some(name)),
            (None, None, None) => match (env_var("RSWARM_SOCKET")?, env_var("RSWARM_HOST")?) {
                (Some(socket), _) => direct(DaemonAddress::Unix(socket.into())),
                (None, Some(host)) => direct(host.to_string_lossy().parse().context("invalid RSWARM_HOST")?),
                (None, None) => {
                    from_context(env_var("RSWARM_CONTEXT")?.map(|name| name.to_string_lossy().into()))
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
        if self.daemon_address.is_some() || self.context.is_some() || self.selected_namespace.is_some() {
            return Err(Failure::usage_error(
                "this command acts on this machine, so -H, --context and --namespace do not apply",
            )
            .into());
        }
        match self.socket {
            Some(socket) => Ok(socket),
            None => Ok(env_var("RSWARM_SOCKET")?.unwrap_or_else(|| DEFAULT_SOCKET.into()).into()),
        }
    }
}

/// Reads an environment variable. An empty value is an error: it is usually a missing CI secret, and ignoring it would
/// send the command to the wrong daemon.
fn env_var(name: &str) -> Result<Option<OsString>> {
    match std::env::var_os(name) {
        Some(value) if value.is_empty() => {
            Err(Failure::usage_error(format!("{name} is empty; give it a value or unset it")).into())
        }
        value => Ok(value),
    }
}
