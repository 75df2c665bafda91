//! Briefly measures the throughput between two nodes, on a stream of the overlay's own connection. The receiving node
//! measures, reports the result and stops reading, so that bytes still in flight do not keep a slow link busy.

use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::{
    sync::Semaphore,
    time::{timeout, timeout_at},
};

use super::stream_header;
use crate::{
    peer::{Mesh, OpenError, Receiver, Sender, Stream},
    table::NodeId,
};

/// How long a measurement lasts, from the first byte on.
const DURATION: Duration = Duration::from_millis(400);
/// The measurement ends early once this many bytes have arrived.
const BYTES_MAX: u64 = 1 << 30;
/// How long a peer may take to start, and then to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of concurrent measurements to this node.
pub(super) const CONCURRENT_MAX: usize = 4;
const CHUNK: Bytes = Bytes::from_static(&[0; 64 << 10]);
/// The size of the result message: two `u64` values, for bytes received and elapsed microseconds.
const RESULT_BYTES: usize = 16;

/// The result of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Throughput {
    /// The number of bytes that arrived.
    pub bytes: u64,
    /// The duration of the measurement.
    pub elapsed: Duration,
}

impl Throughput {
    /// The throughput in bits per second.
    pub fn bits_per_second(&self) -> u64 {
        let micros = self.elapsed.as_micros().max(1);
        u64::try_from(u128::from(self.bytes) * 8_000_000 / micros).unwrap_or(u64::MAX)
    }
}

/// Why a measurement failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MeasureError {
    /// No stream could be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The peer declined.
    #[error(
        "the node declined the measurement: it runs an older version, or has too many measurements in progress"
    )]
    Declined,
    /// The peer did not respond.
    #[error("no response within {} s", PEER_TIMEOUT.as_secs())]
    Timeout,
}

/// Measures the throughput to `peer`.
pub(crate) async fn measure(mesh: &Mesh, peer: NodeId) -> Result<Throughput, MeasureError> {
    let Stream { mut sender, mut receiver, .. } = mesh.open(peer).await?;
    sender.send(stream_header::measure_request()).await.map_err(|_| MeasureError::Declined)?;
    let ready = timeout(PEER_TIMEOUT, receiver.receive()).await.map_err(|_| MeasureError::Timeout)?;
    match ready {
        Ok(Some(status)) if *status == [stream_header::CONNECTED] => {}
        _ => return Err(MeasureError::Declined),
    }
    let response = timeout(PEER_TIMEOUT, read_result(&mut receiver));
    let response = tokio::select! {
        response = response => response,
        // `send_load` never completes.
        response = send_load(&mut sender) => response,
    };
    response.map_err(|_| MeasureError::Timeout)?.ok_or(MeasureError::Declined)
}

/// Sends data for as long as the peer reads it, and then waits forever.
async fn send_load<T>(sender: &mut Sender) -> T {
    let mut remaining = BYTES_MAX;
    while remaining > 0 && sender.send(CHUNK).await.is_ok() {
        remaining = remaining.saturating_sub(CHUNK.len() as u64);
    }
    std::future::pending().await
}

async fn read_result(receiver: &mut Receiver) -> Option<Throughput> {
    let mut message = BytesMut::new();
    while message.len() < RESULT_BYTES {
        message.extend_from_slice(&receiver.receive().await.ok()??);
    }
    let bytes = message.get_u64();
    let elapsed = Duration::from_micros(message.get_u64());
    Some(Throughput { bytes, elapsed })
}

/// Measures what a peer sends, and reports the result.
pub(super) async fn serve(stream: Stream, limit: &Semaphore) {
    let Stream { mut sender, mut receiver, .. } = stream;
    let Ok(_permit) = limit.try_acquire() else { return };
    if sender.send(Bytes::from_static(&[stream_header::CONNECTED])).await.is_err() {
        return;
    }
    let Ok(Ok(Some(_first))) = timeout(PEER_TIMEOUT, receiver.receive()).await else { return };
    let started = Instant::now();
    let mut bytes = 0;
    // Do not count the first chunk, because the timer starts when it arrives.
    while bytes < BYTES_MAX - CHUNK.len() as u64
        && let Ok(Ok(Some(chunk))) = timeout_at((started + DURATION).into(), receiver.receive()).await
    {
        bytes += chunk.len() as u64;
    }
    let elapsed_us = started.elapsed().as_micros() as u64;
    drop(receiver);
    let mut message = BytesMut::with_capacity(RESULT_BYTES);
    message.put_u64(bytes);
    message.put_u64(elapsed_us);
    if sender.send(message.freeze()).await.is_ok() {
        // An error only means that the peer is gone.
        let _ = sender.finish().await;
    }
}
