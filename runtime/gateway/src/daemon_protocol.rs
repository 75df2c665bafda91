//! The protocol with which a gateway requests task connections from its daemon, wakes services and delivers webhooks.
//! Responses can carry sockets.

use crate::table::Task;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde::{Deserialize, Serialize};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;

/// The maximum number of sockets in one response.
pub const SOCKETS_MAX: usize = 32;
/// Response: the daemon connected to the task, or created the sockets.
pub const RESPONSE_OK: u8 = 1;
/// Response: the connection was refused, or the request failed.
pub const REFUSED: u8 = 0;
/// Response: the daemon currently has no route to the task.
pub const UNREACHABLE: u8 = 2;
/// The maximum size of the body of a webhook request.
pub const WEBHOOK_BYTES_MAX: usize = 3 << 20;

/// The request for a connection: one line of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectRequest {
    /// The task.
    pub task: Task,
    /// The task's port.
    pub port: u16,
}

/// The request for unconnected sockets: also one line of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketsRequest {
    /// The network's VNI.
    pub network: u32,
    /// The number of sockets.
    pub sockets: usize,
}

/// The request to start a service that has scaled to zero, or to keep it from scaling to zero. It has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WakeRequest {
    /// The service's ID.
    pub service: u64,
    /// The address of the HTTP client whose request needs the service.
    pub client: IpAddr,
}

/// The request to deliver a webhook call. The daemon responds with [`RESPONSE_OK`], reads the body, and sends an HTTP
/// status in two bytes. There is no `Debug`, because the token is a secret.
#[derive(Serialize, Deserialize)]
pub struct WebhookRequest {
    /// The name of the Git sync that the webhook triggers.
    pub sync: String,
    /// The header `X-Hub-Signature-256`.
    pub signature: String,
    /// The header `X-Gitlab-Token`.
    pub token: String,
    /// The size of the body.
    pub body_bytes: usize,
}

/// The request for a connection to the web UI. After [`RESPONSE_OK`], the stream carries HTTP/1.1.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct UiRequest {
    /// The client's address.
    pub browser: IpAddr,
}

/// A request to the daemon.
#[derive(Deserialize)]
#[serde(untagged)]
pub enum Request {
    /// Requests a connection to a task.
    Call(ConnectRequest),
    /// Requests unconnected sockets for the socket pool.
    Supply(SocketsRequest),
    /// Starts a service that has scaled to zero.
    Wake(WakeRequest),
    /// Delivers a webhook call.
    Webhook(WebhookRequest),
    /// Requests a connection to the web UI.
    Ui(UiRequest),
}

/// Sends a request.
pub(crate) async fn send_request(stream: &mut UnixStream, request: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

/// Receives the daemon's response: a status byte and any sockets.
pub(crate) async fn receive_response(stream: &UnixStream) -> io::Result<(u8, Vec<OwnedFd>)> {
    let receive = || -> io::Result<(u8, Vec<OwnedFd>)> {
        let mut byte = [0];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        if recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut control, flags)?.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut sockets = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(fds) = message {
                sockets.extend(fds);
            }
        }
        Ok((byte[0], sockets))
    };
    stream.async_io(Interest::READABLE, receive).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
    use std::io::IoSlice;
    use std::os::fd::AsFd as _;

    #[tokio::test]
    async fn the_daemon_responds_with_or_without_a_socket() {
        let (daemon, gateway) = UnixStream::pair().expect("a pair");
        daemon.writable().await.expect("it is open");
        daemon.try_write(&[RESPONSE_OK]).expect("there is room");
        assert!(matches!(receive_response(&gateway).await, Ok((RESPONSE_OK, sockets)) if sockets.is_empty()));
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let sockets = [daemon.as_fd()];
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        sendmsg(&daemon, &[IoSlice::new(&[RESPONSE_OK])], &mut control, SendFlags::empty())
            .expect("there is room");
        assert!(matches!(receive_response(&gateway).await, Ok((RESPONSE_OK, sockets)) if sockets.len() == 1));
        drop(daemon);
        assert!(receive_response(&gateway).await.is_err());
    }
}
