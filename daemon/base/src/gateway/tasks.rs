//! Connects the gateway to tasks. The gateway has no access to the cluster's networks, so it requests each connection
//! from the daemon. It also gets spare sockets in those networks, so that it can connect while the daemon is down.

use super::LeaderLink;
use super::process::{TASKS_SOCKET, gateway_uid};
use super::sandbox::forbid_connect;
use crate::handover;
use anyhow::{Context as _, Result};
use rswarm_gateway::{
    ConnectRequest, REFUSED, RESPONSE_OK, Request, SOCKETS_MAX, SocketsRequest, UNREACHABLE,
};
use rswarm_netoverlay::Overlay;
use rswarm_netoverlay::ingress::{TaskConnectError, TaskConnection};
use rswarm_netoverlay::table::NetworkId;
use rswarm_system::accept::next_connection;
use std::net::{SocketAddrV4, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The longest request for a connection, in bytes.
const LINE_MAX: usize = 1_024;
/// How long the gateway may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a gateway's connections until the future is dropped, which closes them all.
///
/// # Errors
/// If binding the socket fails.
pub async fn serve(directory: &Path, overlay: &Overlay, leader: &Arc<LeaderLink>) -> Result<()> {
    let listener =
        listen(&directory.join(TASKS_SOCKET)).context("cannot listen on the gateway's task socket")?;
    let mut open = JoinSet::new();
    loop {
        let (stream, _) = next_connection("the gateway's task socket", || listener.accept()).await;
        let overlay = overlay.clone();
        let leader = leader.clone();
        open.spawn(async move {
            if let Err(error) = handle_request(stream, &overlay, &leader).await {
                tracing::debug!("a gateway's request failed: {error:#}");
            }
        });
        while open.try_join_next().is_some() {}
    }
}

/// Listens at a socket that only the gateway may use.
fn listen(path: &Path) -> Result<UnixListener> {
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    if let Some(user) = gateway_uid() {
        chown(path, Some(user), Some(user))?;
    }
    Ok(listener)
}

async fn handle_request(mut stream: UnixStream, overlay: &Overlay, leader: &LeaderLink) -> Result<()> {
    let request = timeout(REQUEST_TIMEOUT, read_request(&mut stream))
        .await
        .context("timed out waiting for the request")??;
    let reached = match request {
        Request::Call(call) => connect(call, overlay).await,
        Request::Wake(call) => {
            (leader.wake)(call);
            return Ok(());
        }
        Request::Webhook(call) => return leader.relay_webhook(stream, call).await,
        Request::Ui(call) => return super::ui_relay::relay_to_manager(leader, stream, call).await,
        Request::Supply(supply) => {
            create_sockets(supply, overlay).and_then(|sockets| send(&stream, &sockets)).map(|()| None)
        }
    };
    match reached {
        Ok(None) => {}
        // The gateway gets the socket itself, so the connection outlives this daemon.
        Ok(Some(TaskConnection::Local(socket))) => {
            forbid_connect(socket.as_fd());
            send(&stream, &[socket])?;
        }
        Ok(Some(TaskConnection::Remote(remote))) => {
            stream.write_u8(RESPONSE_OK).await?;
            remote.join(stream).await;
        }
        Err(error) => {
            let is_unreachable =
                error.downcast_ref::<TaskConnectError>().is_some_and(|cause| !cause.is_rejection());
            stream.write_u8(if is_unreachable { UNREACHABLE } else { REFUSED }).await?;
            return Err(error);
        }
    }
    Ok(())
}

fn send(stream: &UnixStream, sockets: &[impl AsFd]) -> Result<()> {
    let sockets: Vec<BorrowedFd<'_>> = sockets.iter().map(AsFd::as_fd).collect();
    Ok(handover::send(stream.as_fd(), &[RESPONSE_OK], &sockets)?)
}

async fn connect(call: ConnectRequest, overlay: &Overlay) -> Result<Option<TaskConnection>> {
    let network = NetworkId::new(call.task.network).context("the gateway requested an invalid network ID")?;
    let task = SocketAddrV4::new(call.task.address, call.port);
    overlay.connect_to_task(network, task).await.map(Some).with_context(|| format!("cannot reach {task}"))
}

fn create_sockets(supply: SocketsRequest, overlay: &Overlay) -> Result<Vec<TcpStream>> {
    let network = NetworkId::new(supply.network).context("the gateway requested an invalid network ID")?;
    let sockets = overlay.gateway_sockets(network, supply.sockets.min(SOCKETS_MAX));
    sockets.with_context(|| format!("cannot create sockets in network {network}"))
}

/// Reads a gateway's request: one line of JSON. The gateway sends nothing more before the response.
async fn read_request(stream: &mut UnixStream) -> Result<Request> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        anyhow::ensure!(line.len() < LINE_MAX, "the gateway's request line is too long");
        stream
            .read_buf(&mut line)
            .await
            .ok()
            .filter(|bytes| *bytes > 0)
            .context("the request is truncated")?;
    }
    Ok(serde_json::from_slice(&line)?)
}
