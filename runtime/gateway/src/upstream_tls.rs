//! TLS to tasks that speak only HTTPS. Their certificates are not verified: they are usually self-signed, and the
//! overlay network has already authenticated the task's node.

use crate::stream::Stream;
use rswarm_https::unverified;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio_rustls::TlsConnector;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| Arc::new(unverified::client_config()));

/// Starts TLS on a connection to a task.
pub(crate) async fn connect(stream: Box<dyn Stream>, task: Ipv4Addr) -> io::Result<Box<dyn Stream>> {
    let connector = TlsConnector::from(CONFIG.clone());
    let handshake = connector.connect(ServerName::IpAddress(task.into()), stream);
    Ok(Box::new(tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??))
}
