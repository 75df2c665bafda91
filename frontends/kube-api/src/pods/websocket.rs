//! The server side of WebSocket (RFC 6455), for binary messages without extensions.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use base64::Engine as _;
use bytes::Bytes;
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc;
use tokio::time::timeout;

const MESSAGE_BYTES_MAX: usize = 1 << 20;
const QUEUED_MESSAGES_MAX: usize = 4;
/// How often an idle connection is sent an unsolicited pong. This detects dead clients, and keeps a client from timing
/// out while its pings are queued behind input that the process does not read.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The channels for a WebSocket's incoming and outgoing messages. The connection closes once all `outgoing` senders are
/// dropped.
pub(super) struct Messages {
    pub incoming: mpsc::Receiver<Bytes>,
    pub outgoing: mpsc::Sender<Vec<u8>>,
}

/// A valid request for an upgrade.
pub(super) struct Handshake {
    upgrade: OnUpgrade,
    accept: HeaderValue,
    protocol: &'static str,
}

impl Handshake {
    /// Selects the first of `protocols` that the client offers.
    pub fn new(call: &mut Call, protocols: &[&'static str]) -> Result<Self> {
        let offered =
            call.headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter().filter_map(|it| it.to_str().ok());
        let offered: Vec<&str> = offered.flat_map(|list| list.split(',')).map(str::trim).collect();
        let protocol = protocols.iter().copied().find(|it| offered.contains(it));
        let (Some(protocol), Some(key), Some(upgrade)) =
            (protocol, call.headers.get(SEC_WEBSOCKET_KEY), call.upgrade.take())
        else {
            return Err(ApiError::bad_request(format!(
                "this request needs a WebSocket with the protocol {}; use kubectl 1.31 or later",
                protocols.join(" or ")
            )));
        };
        let hash = digest(
            &SHA1_FOR_LEGACY_USE_ONLY,
            &[key.as_bytes(), b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat(),
        );
        let accept = HeaderValue::try_from(base64::engine::general_purpose::STANDARD.encode(hash));
        Ok(Self { upgrade, accept: accept.map_err(ApiError::internal)?, protocol })
    }

    /// Returns the response, and then runs `session` until it returns or the client disconnects.
    pub fn accept<F: Future + Send>(self, session: impl FnOnce(Messages) -> F + Send + 'static) -> Response {
        let Self { upgrade, accept, protocol } = self;
        tokio::spawn(async move {
            let Ok(connection) = upgrade.await else { return };
            if let Err(error) = run(TokioIo::new(connection), session).await {
                tracing::debug!(%error, "WebSocket connection closed");
            }
        });
        let mut response = response::empty(StatusCode::SWITCHING_PROTOCOLS);
        let fixed = [(CONNECTION, "Upgrade"), (UPGRADE, "websocket"), (SEC_WEBSOCKET_PROTOCOL, protocol)];
        response.headers_mut().extend(fixed.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept);
        response
    }
}

async fn run<F: Future>(
    connection: impl AsyncRead + AsyncWrite,
    session: impl FnOnce(Messages) -> F,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(connection);
    let (received, incoming) = mpsc::channel(QUEUED_MESSAGES_MAX);
    let (outgoing, mut queued) = mpsc::channel::<Vec<u8>>(QUEUED_MESSAGES_MAX);
    let (pings, mut pongs) = mpsc::channel(1);
    let mut read_loop = std::pin::pin!(read_messages(BufReader::new(reader), received, pings));
    let writing = async {
        loop {
            let frame = tokio::select! {
                Some(payload) = pongs.recv() => encode(PONG, &payload),
                message = timeout(HEARTBEAT_INTERVAL, queued.recv()) => match message {
                    Ok(Some(message)) => encode(BINARY, &message),
                    Ok(None) => return writer.write_all(&encode(CLOSE, &1000_u16.to_be_bytes())).await,
                    Err(_) => encode(PONG, &[]),
                },
            };
            writer.write_all(&frame).await?;
        }
    };
    let session = async move {
        session(Messages { incoming, outgoing }).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        closed = &mut read_loop => return closed,
        written = writing => written?,
        () = session => {}
    }
    // Keep reading until the client closes: closing with unread input would reset the connection, and the client could
    // lose the last messages.
    timeout(CLOSE_TIMEOUT, read_loop).await?
}

/// Reads until the client's close frame.
async fn read_messages(
    mut reader: impl AsyncRead + Unpin,
    messages: mpsc::Sender<Bytes>,
    pings: mpsc::Sender<Vec<u8>>,
) -> io::Result<()> {
    let mut message = Vec::new();
    loop {
        let [first, second] = reader.read_u16().await?.to_be_bytes();
        let is_final = first & 0x80 != 0;
        let opcode = first & 0x7f;
        let length = match second & 0x7f {
            126 => reader.read_u16().await?.into(),
            127 => reader.read_u64().await?,
            length => length.into(),
        };
        let length_max = if opcode >= CLOSE { 125 } else { MESSAGE_BYTES_MAX - message.len() };
        if second & 0x80 == 0 || length > length_max as u64 {
            return Err(io::Error::other("a WebSocket frame is not masked, or is too long"));
        }
        let mask = reader.read_u32().await?.to_be_bytes();
        let mut payload = vec![0; length as usize];
        reader.read_exact(&mut payload).await?;
        payload.iter_mut().enumerate().for_each(|(at, byte)| *byte ^= mask[at % 4]);
        match opcode {
            0..=BINARY => message.append(&mut payload),
            CLOSE => return Ok(()),
            PING => drop(pings.try_send(payload)),
            PONG => {}
            _ => return Err(io::Error::other("unknown opcode")),
        }
        if is_final && opcode < CLOSE {
            // Discard the message if the session has already finished.
            let _ = messages.send(std::mem::take(&mut message).into()).await;
        }
    }
}

fn encode(opcode: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![0x80 | opcode];
    match payload.len() {
        length @ ..126 => frame.push(length as u8),
        length @ 126..=0xffff => frame.extend([126].into_iter().chain((length as u16).to_be_bytes())),
        length => frame.extend([127].into_iter().chain((length as u64).to_be_bytes())),
    }
    frame.extend_from_slice(payload);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fragments_are_joined_and_oversized_frames_rejected() {
        let (messages, mut received) = mpsc::channel(1);
        let (pings, mut pinged) = mpsc::channel(1);
        let frames = b"\x02\x81\x20\0\0\0A\x89\x81\0\0\0\0p\x80\x81\0\0\0\0b\x82\xff\xff\0\0\0\0\0\0\0";
        let error =
            read_messages(&frames[..], messages, pings).await.expect_err("the last frame is too long");
        assert_eq!(error.kind(), io::ErrorKind::Other);
        assert_eq!((received.recv().await, pinged.recv().await), (Some("ab".into()), Some(b"p".to_vec())));
    }
}
