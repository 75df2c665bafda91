//! `rswarm ui`: a page about the cluster, for a browser on this machine.
//!
//! The page comes from a server on the loopback address, which asks the daemon as every command does. The address that
//! the command prints contains a word, and the first browser that brings it gets a cookie: other users of the machine
//! can connect too, and must not get the rights of this one.

mod access;
mod board;
mod changes;
mod deploy;
mod history;
mod live;
mod logs;
mod owner;
mod page;
mod query;
mod refusal;
mod reply;
mod routes;
mod server;
mod updates;

use access::Access;
use anyhow::{Context as _, Result};
use rswarm_cli::context::Context;
use rswarm_cli::picture::Answers;
use serde::Serialize;
use server::Server;
use std::env;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::process::Command;

/// The time after which the page ends, so that forgotten ones do not stay open for ever.
const OPEN_FOR: Duration = Duration::from_secs(8 * 60 * 60);

/// Open a page about the cluster in a browser: what is wrong, nodes, services, logs and events
#[derive(Debug, clap::Args)]
pub struct Ui {
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Print the page's address, and start no browser
    #[arg(long)]
    no_open: bool,
}

impl Ui {
    /// Carries the command out, until it is interrupted.
    ///
    /// # Errors
    /// If no daemon answers, or the port is taken.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        Answers::check(&mut client).await?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let what = || format!("cannot listen on {address}");
        let listener = TcpListener::bind(address).await.with_context(what)?;
        let port = listener.local_addr().with_context(what)?.port();
        let (access, word) = Access::new(port);
        let address = format!("http://127.0.0.1:{port}/#enter={word}");
        writeln!(cx.out, "{address}")?;
        cx.out.flush()?;
        writeln!(cx.err, "The address works once; the page, until this command ends.")?;
        if let Some(tunnel) = env::var("SSH_CONNECTION").ok().and_then(|ssh| tunnel(&ssh, port)) {
            writeln!(cx.err, "To reach it from the machine that you came from, run there: {tunnel}")?;
        }
        if !self.no_open && has_display() {
            open(&address);
        }
        let server = Server::new(&cx.socket, client, access).await?;
        match tokio::time::timeout(OPEN_FOR, server.serve(listener)).await {
            Ok(ended) => ended,
            Err(_) => {
                writeln!(cx.err, "The page was open for {} hours, and ends now.", OPEN_FOR.as_secs() / 3600)?;
                Ok(())
            }
        }
    }
}

/// The command that makes the port reachable on the other side of an SSH connection. `connection` has the addresses and
/// ports of client and server.
fn tunnel(connection: &str, port: u16) -> Option<String> {
    let server = connection.split_whitespace().nth(2)?;
    Some(format!(
        "ssh -N -L {port}:127.0.0.1:{port} {}@{server}",
        env::var("USER").unwrap_or_else(|_| "root".into())
    ))
}

/// Whether a browser could show something. Those of root refuse to start.
fn has_display() -> bool {
    let is_set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
    !nix::unistd::Uid::effective().is_root() && (is_set("DISPLAY") || is_set("WAYLAND_DISPLAY"))
}

/// Starts a browser, if the machine has one. The address is printed in any case.
fn open(address: &str) {
    let mut browser = Command::new("xdg-open");
    browser.arg(address).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // The runtime waits for a child that is no longer held.
    drop(browser.spawn());
}

/// The value as JSON. The types of the page have only text as keys, so they all have a form in JSON.
fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| "null".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tunnel_leads_back_to_this_machine() {
        let tunnel = tunnel("10.0.0.9 53122 10.0.0.1 22", 8080).expect("an SSH connection");
        assert!(tunnel.starts_with("ssh -N -L 8080:127.0.0.1:8080 "), "{tunnel}");
        assert!(tunnel.ends_with("@10.0.0.1"), "{tunnel}");
        assert_eq!(super::tunnel("", 8080), None);
    }
}
