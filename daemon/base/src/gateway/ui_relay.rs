//! Relays a gateway's connection for the web UI to a manager. All nodes prefer the leader, so that the requests of one
//! browser, such as the keystrokes for a shell, reach the same process.

use crate::authentication::rate_limit::{Source, source_of};
use crate::gateway::LeaderLink;
use crate::identity::ManagerAddr;
use crate::rpc::dial::Purpose;
use anyhow::{Context as _, Result};
use futures_util::StreamExt as _;
use rswarm_gateway::{REFUSED, RESPONSE_OK, UiRequest};
use rswarm_proto::v1::WebUiChunk;
use rswarm_proto::v1::web_ui_client::WebUiClient;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::ReaderStream;
use tonic::Streaming;

/// The most bytes in one message of a relayed connection.
pub const CHUNK_BYTES: usize = 16 << 10;
/// How many requests a node relays at once: in total, and for one client address.
const REQUESTS_MAX: usize = 1024;
const SOURCE_REQUESTS_MAX: usize = 256;
/// How long a web UI request waits for a manager to become available. Long enough for a leader election or a restart.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);
/// How long to wait for one manager before trying the next. A busy leader is worth waiting for, because only its web UI
/// process has the browser's pending plans and open shells.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(250);

static OPEN_REQUESTS: Mutex<Vec<Weak<Source>>> = Mutex::new(Vec::new());

type Tunnel = (mpsc::Sender<WebUiChunk>, Streaming<WebUiChunk>);

/// Relays a web UI connection between the gateway and a manager until either side closes it. After an error, the
/// gateway responds with 503.
pub async fn relay_to_manager(link: &LeaderLink, mut gateway: UnixStream, request: UiRequest) -> Result<()> {
    let Some(_permit) = try_acquire_permit(source_of(&request.browser.to_string())) else {
        return Ok(gateway.write_u8(REFUSED).await?);
    };
    let found = timeout(SEARCH_TIMEOUT, Box::pin(find_ui_manager(link))).await;
    let (sender, mut responses) = found.context("no manager serves the web UI")?;
    gateway.write_u8(RESPONSE_OK).await?;
    let (reader, mut writer) = gateway.split();
    let upload = async {
        let mut chunks = ReaderStream::with_capacity(reader, CHUNK_BYTES);
        while let Some(Ok(data)) = chunks.next().await {
            // Ignore send errors: the web UI may reject a request without reading its body, and that response must
            // still reach the browser.
            let _ = sender.send(WebUiChunk { data }).await;
        }
    };
    let download = async {
        while let Some(chunk) = responses.message().await? {
            writer.write_all(&chunk.data).await?;
        }
        Ok(())
    };
    tokio::select! {
        () = upload => Ok(()),
        result = download => result,
    }
}

/// Acquires a permit for one relayed request, which is released on drop. Returns `None` if the total or per-client
/// limit is reached.
fn try_acquire_permit(source: Source) -> Option<Arc<Source>> {
    let mut open = OPEN_REQUESTS.lock().unwrap_or_else(PoisonError::into_inner);
    open.retain(|it| it.strong_count() > 0);
    let source_count = open.iter().filter_map(Weak::upgrade).filter(|it| **it == source).count();
    let permit =
        (open.len() < REQUESTS_MAX && source_count < SOURCE_REQUESTS_MAX).then(|| Arc::new(source))?;
    open.push(Arc::downgrade(&permit));
    Some(permit)
}

/// Tries the managers in turn until one opens a tunnel to its web UI. Retrying is safe, because no request data has
/// been sent yet.
async fn find_ui_manager(link: &LeaderLink) -> Tunnel {
    loop {
        let managers = (link.managers)();
        for manager in &managers {
            let opened = tokio::select! {
                opened = open_ui_tunnel(link, manager) => opened,
                () = wait_for_leader_change(link, &managers[0]) => break,
            };
            match opened {
                Ok(tunnel) => return tunnel,
                Err(error) => tracing::debug!("cannot reach the web UI at {}: {error:#}", manager.addr),
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn wait_for_leader_change(link: &LeaderLink, leader: &ManagerAddr) {
    while (link.managers)().first().is_some_and(|first| first.node == leader.node) {
        sleep(RETRY_DELAY).await;
    }
}

async fn open_ui_tunnel(link: &LeaderLink, manager: &ManagerAddr) -> Result<Tunnel> {
    let mut client = WebUiClient::new(link.dialer.channel(&manager.node, &manager.addr, Purpose::WebUi)?);
    let (sender, chunks) = mpsc::channel(1);
    Ok((sender, timeout(ATTEMPT_TIMEOUT, client.relay(ReceiverStream::new(chunks))).await??.into_inner()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_use_all_permits() {
        let acquire = |address| try_acquire_permit(source_of(address));
        let permits: Vec<_> = (0..REQUESTS_MAX).filter_map(|_| acquire("192.0.2.1")).collect();
        assert_eq!((permits.len(), acquire("192.0.2.2").is_some()), (SOURCE_REQUESTS_MAX, true));
        drop(permits);
        assert!(acquire("192.0.2.1").is_some());
    }
}
