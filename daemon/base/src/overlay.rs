//! Starts this node's overlay network, which authenticates to peers with the node's certificate.

use crate::config::Config;
use crate::identity::tls::{self, Credentials};
use crate::identity::{Identity, ca};
use crate::timer::sleep_coalesced;
use anyhow::{Context, Result};
use nix::net::if_::if_nametoindex;
use ring::digest::{SHA256, digest};
use rswarm_netoverlay::ingress::{PortEvent, PortState};
use rswarm_netoverlay::peer::{self, Underlay};
use rswarm_netoverlay::table::NodeId;
use rswarm_netoverlay::{Event, Overlay, Sockets};
use rustls::pki_types::CertificateDer;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The ALPN protocol ID of the overlay's connections.
const ALPN: &[u8] = b"rswarm-data/1";
const DNS_PORT: u16 = 53;
/// Interval at which the host's `resolv.conf` is read.
const RESOLV_CONF_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the overlay with the sockets inherited from the previous daemon, and logs overlay events.
pub fn start(
    config: &Config,
    identity: &Identity,
    underlay: Underlay,
    credentials: Arc<Credentials>,
    sockets: Sockets,
) -> Result<Overlay> {
    let listen: SocketAddr =
        identity.listen_addr.parse().context("the node identity file has an invalid listen address")?;
    let cluster = identity.cluster.clone();
    let node_of = move |chain: &[CertificateDer<'_>]| {
        let (its_cluster, node) = ca::parse_subject(chain.first()?)?;
        (its_cluster == cluster).then(|| NodeId::new(node))
    };
    let (host_servers, upstreams) = watch::channel(host_dns_servers());
    let reset_key = digest(&SHA256, identity.key_pem.as_bytes());
    let overlay = rswarm_netoverlay::Config {
        mesh: peer::Config {
            node: NodeId::new(&identity.node),
            listen,
            server: tls::mutual_tls_server(credentials.clone(), ALPN)?,
            client: tls::client(credentials, ALPN)?,
            server_name: ca::any_node_name(&identity.cluster),
            identity: Arc::new(node_of),
            reset_key: Some(
                reset_key
                    .as_ref()
                    .try_into()
                    .context("the SHA-256 digest for the reset key is not 32 bytes")?,
            ),
            underlay,
        },
        run_dir: config.run_dir.join("overlay"),
        ingress: IpAddr::from([0, 0, 0, 0]),
        upstreams,
        uplink: true,
        sockets,
    };
    let (overlay, mut events) = Overlay::start(overlay).with_context(|| {
        format!("cannot start the overlay on UDP {listen}: is another process using the port?")
    })?;
    crate::background::spawn(watch_host_dns_servers(host_servers));
    crate::background::spawn(async move {
        while let Some(event) = events.recv().await {
            match event {
                Event::Peer(peer::Event::Suspect(node)) => tracing::info!(%node, "peer is unresponsive"),
                Event::Peer(peer::Event::Recovered(node)) => tracing::info!(%node, "peer has recovered"),
                // The overlay has already logged the peer's restart.
                Event::Peer(peer::Event::Restarted { .. }) => {}
                Event::Peer(event) => tracing::debug!(?event, "overlay"),
                Event::Port(PortEvent { state: PortState::Failed(why), .. }) => {
                    tracing::warn!(why, "cannot open a published port")
                }
                Event::Port(PortEvent { port, protocol, state: PortState::Open }) => {
                    tracing::info!(port, %protocol, "opened a published port")
                }
                Event::Network { network, why } => {
                    tracing::warn!(%network, why, "cannot configure a network")
                }
            }
        }
    });
    Ok(overlay)
}

fn host_dns_servers() -> Vec<SocketAddr> {
    name_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

/// Keeps the list of the host's DNS servers up to date, since it changes with the host's networks and VPNs.
async fn watch_host_dns_servers(servers: watch::Sender<Vec<SocketAddr>>) {
    loop {
        tokio::select! {
            () = servers.closed() => return,
            () = sleep_coalesced(RESOLV_CONF_INTERVAL) => {}
        }
        let now = host_dns_servers();
        servers.send_if_modified(|before| {
            // Ignore an empty list, because `resolv.conf` may be empty while it is being rewritten.
            let has_changed = !now.is_empty() && now != *before;
            if has_changed {
                *before = now;
            }
            has_changed
        });
    }
}

/// The DNS servers in a `resolv.conf`. As in other resolvers, text after an address is ignored.
fn name_servers(text: &str) -> Vec<SocketAddr> {
    text.lines()
        .filter_map(|line| {
            let mut words = line.split_whitespace();
            (words.next()? == "nameserver").then_some(words.next()?)
        })
        .filter_map(name_server)
        .collect()
}

/// Parses a DNS server address. A link-local address includes its interface: `fe80::1%eth0`.
fn name_server(text: &str) -> Option<SocketAddr> {
    let Some((ip, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, DNS_PORT));
    };
    let scope = interface.parse::<u32>().or_else(|_| if_nametoindex(interface)).ok()?;
    Some(SocketAddrV6::new(ip.parse().ok()?, DNS_PORT, 0, scope).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_servers_are_found_among_other_lines() {
        let text = "# comment\nsearch lan\nnameserver 192.0.2.53\nnameserver\t2001:db8::53\nnameserver nonsense\n\
                    nameserver 192.0.2.54 # office\n nameserver 192.0.2.55;\n#nameserver 192.0.2.56\n\
                    nameserver\nnameservers 192.0.2.57\nnameserver fe80::1%lo\nnameserver fe80::1%absent\n";
        let found: Vec<String> = name_servers(text).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["192.0.2.53:53", "[2001:db8::53]:53", "192.0.2.54:53", "[fe80::1%1]:53"]);
    }
}
