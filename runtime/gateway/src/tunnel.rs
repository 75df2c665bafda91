//! Tunnels for upgraded connections, such as WebSockets. A tunnel stays with its task when routes change. Most tunnels
//! are usually idle, so an idle tunnel holds no buffer.

use crate::canary::Quality;
use crate::response_watch::ResponseWatch;
use crate::stream::Stream;
use crate::timeouts::ConnectionActivity;
use anyhow::Result;
use bytes::{Buf as _, Bytes};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of the copy buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// A tunnel that ends sooner has probably been turned away.
const USEFUL_LIFETIME: Duration = Duration::from_secs(1);

/// Spawns a tunnel between the client and the task once both sides are upgraded. `guard` lives as long as the tunnel.
/// `connection` is the client's connection, or `None` for an HTTP/2 stream.
pub(crate) fn open(
    client: OnUpgrade,
    task: OnUpgrade,
    connection: Option<Arc<ConnectionActivity>>,
    mut watch: ResponseWatch,
    guard: impl Send + 'static,
) {
    tokio::spawn(async move {
        let _guard = guard;
        let opened_at = Instant::now();
        if let Err(error) = join(client, task, connection, &mut watch).await {
            tracing::debug!("tunnel failed: {error:#}");
        }
        // Either side may be the first to close after the task has sent an error.
        watch.end(if opened_at.elapsed() < USEFUL_LIFETIME { Quality::Rejected } else { Quality::Good });
    });
}

async fn join(
    client: OnUpgrade,
    task: OnUpgrade,
    connection: Option<Arc<ConnectionActivity>>,
    watch: &mut ResponseWatch,
) -> Result<()> {
    let mut task = TokioIo::new(task.await?);
    let mut to_task = Direction::default();
    // Do not return early if the client's upgrade failed, because the task's connection must still be reset.
    let mut client = client.await.map(TokioIo::new);
    let watch_task = |from_task: &mut Direction| {
        if std::mem::take(&mut from_task.has_received) {
            watch.receive_data();
        }
        if from_task.pending.is_empty() && !from_task.is_eof {
            watch.await_data();
        }
    };
    let result = match &mut client {
        Ok(client) => copy_bidirectional(client, &mut task, &mut to_task, watch_task).await,
        Err(error) => Err(io::Error::other(error.to_string())),
    };
    // Propagate errors to both sides as a TCP reset, except for an unexpected EOF: many TLS peers close without
    // `close_notify`.
    if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
        if let Some(connection) = connection {
            connection.reset_unless_shut_down();
        }
        // Do not reset the task's side if it was already shut down cleanly, which could discard the end of a complete
        // stream.
        if !to_task.is_shut_down
            && let Ok(parts) = task.into_inner().downcast::<TokioIo<Box<dyn Stream>>>()
        {
            parts.io.inner().reset_on_drop();
        }
    }
    Ok(result?)
}

/// Copies bytes in both directions until both reach EOF. `forward` is the direction from `one` to `other`, and
/// `watch_backward` sees the other direction after each step.
async fn copy_bidirectional<A, B>(
    mut one: A,
    mut other: B,
    forward: &mut Direction,
    mut watch_backward: impl FnMut(&mut Direction),
) -> io::Result<()>
where
    A: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    let mut backward = Direction::default();
    poll_fn(|cx| {
        let forward = forward.poll(cx, Pin::new(&mut one), Pin::new(&mut other))?;
        let backward_step = backward.poll(cx, Pin::new(&mut other), Pin::new(&mut one))?;
        watch_backward(&mut backward);
        if forward.is_ready() && backward_step.is_ready() { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

/// One direction of a tunnel.
#[derive(Default)]
struct Direction {
    /// Bytes that have not been written to the receiver yet.
    pending: Bytes,
    /// Whether the sender has sent bytes since this was last reset.
    has_received: bool,
    /// Whether the sender has reached EOF.
    is_eof: bool,
    /// Whether the EOF has been passed to the receiver.
    is_shut_down: bool,
}

impl Direction {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut from: Pin<&mut impl AsyncRead>,
        mut to: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<()>> {
        while !self.is_shut_down {
            while !self.pending.is_empty() {
                match ready!(to.as_mut().poll_write(cx, &self.pending))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.pending.advance(written),
                }
            }
            if self.is_eof {
                ready!(to.as_mut().poll_shutdown(cx))?;
                self.is_shut_down = true;
                break;
            }
            // The buffer is on the stack, so an idle tunnel holds none.
            let mut space = [const { MaybeUninit::uninit() }; BUFFER_BYTES];
            let mut buffer = ReadBuf::uninit(&mut space);
            if from.as_mut().poll_read(cx, &mut buffer)?.is_pending() {
                ready!(to.as_mut().poll_flush(cx))?;
                return Poll::Pending;
            }
            let bytes = buffer.filled();
            self.is_eof = bytes.is_empty();
            if !self.is_eof {
                self.has_received = true;
                let written = match to.as_mut().poll_write(cx, bytes)? {
                    Poll::Ready(written) => written,
                    Poll::Pending => 0,
                };
                self.pending = Bytes::copy_from_slice(&bytes[written..]);
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};

    /// Sends `bytes` followed by EOF, and returns everything received until the peer's EOF.
    async fn exchange(stream: DuplexStream, bytes: Vec<u8>) -> Vec<u8> {
        let (mut read, mut write) = split(stream);
        let send = async {
            write.write_all(&bytes).await.expect("it is open");
            write.shutdown().await.expect("it is open");
        };
        let mut received = Vec::new();
        let (read, ()) = tokio::join!(read.read_to_end(&mut received), send);
        read.expect("it is open");
        received
    }

    #[tokio::test]
    async fn both_directions_are_copied_and_close_independently() {
        let (client, near) = duplex(100);
        let (far, task) = duplex(70_000);
        let bytes = |count: usize| (0..count).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
        let mut forward = Direction::default();
        let carried = copy_bidirectional(near, far, &mut forward, |_| ());
        let (to_client, to_task, carried) =
            tokio::join!(exchange(client, bytes(50_000)), exchange(task, bytes(300_000)), carried);
        carried.expect("nothing broke");
        assert!(to_client == bytes(300_000) && to_task == bytes(50_000));
    }
}
