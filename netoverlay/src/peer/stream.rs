//! Async byte streams over the QUIC connection to a peer. The sending and receiving halves are each a bounded channel
//! to the data thread. Dropping a half early resets that direction of the stream.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use quinn_proto::{ConnectionHandle, StreamId};
use tokio::sync::mpsc;

use super::{Command, wake::WakeQueue};

/// The maximum number of chunks in flight in one direction of a stream.
const CHUNKS_IN_FLIGHT_MAX: usize = 8;
/// The maximum size of a chunk that [`Sender::send`] passes on, in bytes.
const CHUNK_MAX: usize = 64 << 10;

/// The stream or its connection is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream was reset, or its connection lost")]
pub struct Reset;

/// Identifies a stream to the data thread.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    pub handle: ConnectionHandle,
    /// Distinguishes a connection from an earlier one with the same handle.
    pub serial: u64,
    pub id: StreamId,
}

#[derive(Debug)]
struct Shared {
    key: Key,
    wake: Arc<WakeQueue<Command>>,
    /// Whether the data thread has been notified and has not polled the stream yet.
    notified: AtomicBool,
    /// Whether the data thread holds back data because the channel was full.
    held_back: AtomicBool,
}

impl Shared {
    fn notify(&self) {
        if !self.notified.swap(true, Ordering::AcqRel) {
            self.wake.send(Command::Stream(self.key));
        }
    }
}

#[derive(Debug)]
enum Outgoing {
    Data(Bytes),
    Finish,
}

/// The sending half.
#[derive(Debug)]
pub struct Sender {
    channel: Option<mpsc::Sender<Outgoing>>,
    shared: Arc<Shared>,
}

impl Sender {
    /// Queues `data`, waiting while the peer is not reading. Not cancel-safe: if canceled, part of `data` may
    /// have been sent.
    pub async fn send(&mut self, mut data: Bytes) -> Result<(), Reset> {
        while !data.is_empty() {
            let part = data.split_to(data.len().min(CHUNK_MAX));
            self.push(Outgoing::Data(part)).await?;
        }
        Ok(())
    }

    /// Closes the sending half: the peer reads all data that was sent, and then EOF.
    pub async fn finish(mut self) -> Result<(), Reset> {
        self.push(Outgoing::Finish).await
    }

    async fn push(&mut self, item: Outgoing) -> Result<(), Reset> {
        let channel = self.channel.as_ref().ok_or(Reset)?;
        channel.send(item).await.map_err(|_| Reset)?;
        self.shared.notify();
        Ok(())
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.channel = None;
        self.shared.notify();
    }
}

/// The receiving half.
#[derive(Debug)]
pub struct Receiver {
    channel: Option<mpsc::Receiver<Result<Option<Bytes>, Reset>>>,
    shared: Arc<Shared>,
    is_eof: bool,
    put_back: Option<Bytes>,
}

impl Receiver {
    /// The next chunk; `None` at EOF. Cancel-safe.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, Reset> {
        if let Some(data) = self.put_back.take() {
            return Ok(Some(data));
        }
        if self.is_eof {
            return Ok(None);
        }
        let item = self.channel.as_mut().ok_or(Reset)?.recv().await.unwrap_or(Err(Reset));
        if self.shared.held_back.swap(false, Ordering::AcqRel) {
            self.shared.notify();
        }
        self.is_eof = matches!(item, Ok(None));
        item
    }

    /// Puts back `data`, the unused rest of the last chunk, to be received again.
    pub fn put_back(&mut self, data: Bytes) {
        self.put_back = Some(data).filter(|data| !data.is_empty());
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.channel = None;
        self.shared.notify();
    }
}

/// Both halves of a stream.
#[derive(Debug)]
pub struct Stream {
    /// The half that sends to the peer.
    pub sender: Sender,
    /// The half that receives from the peer.
    pub receiver: Receiver,
    /// The round-trip time to the peer, as last measured when the stream was opened.
    pub round_trip: Duration,
}

/// The data thread's end of a stream.
#[derive(Debug)]
pub(super) struct DriverStream {
    to_app: Option<mpsc::Sender<Result<Option<Bytes>, Reset>>>,
    from_app: Option<mpsc::Receiver<Outgoing>>,
    pending: Option<Bytes>,
    shared: Arc<Shared>,
}

/// Creates both ends of the stream `key`.
pub(super) fn stream_pair(
    key: Key,
    wake: Arc<WakeQueue<Command>>,
    round_trip: Duration,
) -> (Stream, DriverStream) {
    let (out, from_app) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);
    let (to_app, incoming) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);
    let shared =
        Arc::new(Shared { key, wake, notified: AtomicBool::new(false), held_back: AtomicBool::new(false) });
    let stream = Stream {
        sender: Sender { channel: Some(out), shared: shared.clone() },
        receiver: Receiver { channel: Some(incoming), shared: shared.clone(), is_eof: false, put_back: None },
        round_trip,
    };
    (stream, DriverStream { to_app: Some(to_app), from_app: Some(from_app), pending: None, shared })
}

/// The QUIC error code for a stream half that was dropped early.
const ABANDONED: quinn_proto::VarInt = quinn_proto::VarInt::from_u32(0);

impl DriverStream {
    /// Transfers as much data as possible in both directions. Returns `true` when both are closed.
    pub fn transfer(&mut self, connection: &mut quinn_proto::Connection) -> bool {
        // A plain store could be reordered after the reads below, which would lose a notification.
        self.shared.notified.swap(false, Ordering::AcqRel);
        self.write(connection);
        self.read(connection);
        self.to_app.is_none() && self.from_app.is_none()
    }

    /// Records that the peer has stopped reading (`STOP_SENDING`).
    pub fn handle_stop_sending(&mut self) {
        self.from_app = None;
    }

    fn write(&mut self, connection: &mut quinn_proto::Connection) {
        let Some(channel) = &mut self.from_app else { return };
        let mut stream = connection.send_stream(self.shared.key.id);
        loop {
            let data = match self.pending.take() {
                Some(data) => data,
                None => match channel.try_recv() {
                    Ok(Outgoing::Data(data)) => data,
                    Ok(Outgoing::Finish) => {
                        // Fails only if the peer has stopped the stream, in which case the FIN does not matter.
                        let _ = stream.finish();
                        self.from_app = None;
                        return;
                    }
                    Err(mpsc::error::TryRecvError::Empty) => return,
                    Err(mpsc::error::TryRecvError::Disconnected) => {
                        let _ = stream.reset(ABANDONED);
                        self.from_app = None;
                        return;
                    }
                },
            };
            let mut chunks = [data];
            let written = stream.write_chunks(&mut chunks);
            let [rest] = chunks;
            match written {
                Ok(written) if written.chunks == 1 => {}
                Ok(_) => self.pending = Some(rest),
                Err(quinn_proto::WriteError::Blocked) => {
                    self.pending = Some(rest);
                    return;
                }
                Err(quinn_proto::WriteError::Stopped(_) | quinn_proto::WriteError::ClosedStream) => {
                    self.from_app = None;
                    return;
                }
            }
        }
    }

    fn read(&mut self, connection: &mut quinn_proto::Connection) {
        let Some(channel) = self.to_app.clone() else { return };
        let id = self.shared.key.id;
        let mut stream = connection.recv_stream(id);
        loop {
            let mut permit = channel.try_reserve();
            if matches!(permit, Err(mpsc::error::TrySendError::Full(()))) {
                // Set the flag before retrying, so that a reader that drains the channel in between is not missed.
                self.shared.held_back.store(true, Ordering::Release);
                permit = channel.try_reserve();
            }
            let permit = match permit {
                Ok(permit) => permit,
                Err(mpsc::error::TrySendError::Full(())) => return,
                Err(mpsc::error::TrySendError::Closed(())) => {
                    let _ = stream.stop(ABANDONED);
                    self.to_app = None;
                    return;
                }
            };
            let next = match stream.read(true) {
                Ok(mut chunks) => chunks.next(CHUNK_MAX),
                Err(_) => Err(quinn_proto::ReadError::Reset(ABANDONED)),
            };
            match next {
                Ok(Some(chunk)) => permit.send(Ok(Some(chunk.bytes))),
                Ok(None) => {
                    permit.send(Ok(None));
                    self.to_app = None;
                    return;
                }
                Err(quinn_proto::ReadError::Blocked) => return,
                Err(quinn_proto::ReadError::Reset(_)) => {
                    permit.send(Err(Reset));
                    self.to_app = None;
                    return;
                }
            }
        }
    }
}
