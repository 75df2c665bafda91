//! `rswarm ui`: the cluster's web UI, for a browser on this machine.
//!
//! The server listens on loopback and queries the daemon like any other command. The printed URL contains a one-time
//! token, which the first browser exchanges for a cookie: other users of the machine can connect too, and must not
//! gain this user's permissions.
//!
//! The cluster can serve the same pages to its users: see [`hosted`].

mod access;
mod api;
mod board;
mod changes;
mod deploy;
mod error;
mod history;
pub mod hosted;
mod live;
mod logs;
mod owner;
mod page;
mod reply;
mod routes;
mod server;
mod updates;

use access::Access;
use anyhow::{Context as _, Result};
use rswarm_cli::context::Context;
use rswarm_cli::view_model::SnapshotResponses;
use serde::Serialize;
use std::env;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpListener;

/// The server exits after this time, so that forgotten sessions do not stay open forever.
const SESSION_LIFETIME: Duration = Duration::from_secs(8 * 60 * 60);

/// Open the web UI, which shows problems, nodes, services, logs and events
#[derive(Debug, clap::Args)]
pub struct Ui {
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_open: bool,
    #[command(flatten)]
    link: hosted::link::LinkOptions,
}

impl Ui {
    /// Serves the web UI until the command is interrupted, and returns the exit code.
    pub fn run(self, cx: Context) -> std::process::ExitCode {
        rswarm_cli::run_in_context(cx, false, async |cx| self.serve(cx).await)
    }

    async fn serve(self, cx: &mut Context) -> Result<()> {
        if self.link.link {
            return self.link.print(cx).await;
        }
        let mut client = cx.client().await?;
        SnapshotResponses::require_manager(&mut client).await?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let error_context = || format!("cannot listen on {address}");
        let listener = TcpListener::bind(address).await.with_context(error_context)?;
        let port = listener.local_addr().with_context(error_context)?.port();
        let (access, token) = Access::new(port);
        let address = format!("http://127.0.0.1:{port}/#enter={token}");
        writeln!(cx.out, "{address}")?;
        cx.out.flush()?;
        writeln!(cx.err, "This URL can be used once. The web UI is available until this command exits.")?;
        if let Some(tunnel) = env::var("SSH_CONNECTION").ok().and_then(|ssh| ssh_tunnel_command(&ssh, port)) {
            writeln!(cx.err, "To open it from your local machine, run this there: {tunnel}")?;
        }
        if !self.no_open {
            rswarm_cli::browser::open(&address);
        }
        let serving = server::serve(listener, access, cx.connection().await?);
        if tokio::time::timeout(SESSION_LIFETIME, serving).await.is_err() {
            writeln!(cx.err, "Stopping the web UI after {} hours.", SESSION_LIFETIME.as_secs() / 3600)?;
        }
        Ok(())
    }
}

/// The SSH command that forwards the port to the client. `connection` is the value of `SSH_CONNECTION`: the addresses
/// and ports of the client and the server.
fn ssh_tunnel_command(connection: &str, port: u16) -> Option<String> {
    let server = connection.split_whitespace().nth(2)?;
    Some(format!(
        "ssh -N -L {port}:127.0.0.1:{port} {}@{server}",
        env::var("USER").unwrap_or_else(|_| "root".into())
    ))
}

/// Serializes a value as JSON. The web UI's types only have string keys, so this does not fail.
fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| "null".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tunnel_leads_back_to_this_machine() {
        let tunnel = ssh_tunnel_command("10.0.0.9 53122 10.0.0.1 22", 8080).expect("an SSH connection");
        assert!(tunnel.starts_with("ssh -N -L 8080:127.0.0.1:8080 "), "{tunnel}");
        assert!(tunnel.ends_with("@10.0.0.1"), "{tunnel}");
        assert_eq!(super::ssh_tunnel_command("", 8080), None);
    }
}
