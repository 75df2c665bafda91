//! Combines small writes, because a system call, a TLS record and a TCP segment each cost more than a copy.

use crate::lock::lock;
use bytes::{Buf as _, BytesMut};
use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The size up to which copying into one buffer and calling `send` is cheaper than `writev`, which goes through the
/// kernel's VFS layer.
const FLATTEN_BYTES_MAX: usize = 4 << 10;
/// The maximum number of bytes that a [`CorkedStream`] buffers: three full TLS records.
const CORKED_BYTES_MAX: usize = 48 << 10;

/// A vectored write to a socket.
pub(crate) fn poll_send(
    socket: &mut TcpStream,
    cx: &mut Context<'_>,
    parts: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    thread_local! {
        static FLATTENED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    let socket = Pin::new(socket);
    match parts {
        [part] => socket.poll_write(cx, part),
        _ if total_length(parts) > FLATTEN_BYTES_MAX => socket.poll_write_vectored(cx, parts),
        _ => FLATTENED.with_borrow_mut(|bytes| {
            bytes.clear();
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
            socket.poll_write(cx, bytes)
        }),
    }
}

/// A stream that ignores flushes, since the HTTP/2 library flushes after almost every DATA frame. The task that polls
/// the connection must keep a clone, and call [`Self::poll_uncork`] before it yields.
pub(crate) struct CorkedStream<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    unsent: BytesMut,
}

impl<S: AsyncWrite + Unpin> CorkedStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self(Arc::new(Mutex::new(Buffered { stream, unsent: BytesMut::new() })))
    }

    /// Sends everything that was written, and frees the buffer.
    pub(crate) fn poll_uncork(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        ready!(buffered.poll_drain(cx))?;
        buffered.unsent = BytesMut::new();
        Pin::new(&mut buffered.stream).poll_flush(cx)
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S> Clone for CorkedStream<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CorkedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CorkedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = lock(&self.0);
        if buffered.unsent.len() == CORKED_BYTES_MAX {
            ready!(buffered.poll_drain(cx))?;
        }
        let before = buffered.unsent.len();
        buffered.unsent.reserve(CORKED_BYTES_MAX - before);
        for part in parts {
            let length = part.len().min(CORKED_BYTES_MAX - buffered.unsent.len());
            buffered.unsent.extend_from_slice(&part[..length]);
        }
        Poll::Ready(Ok(buffered.unsent.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_uncork(cx))?;
        Pin::new(&mut lock(&self.0).stream).poll_shutdown(cx)
    }
}

fn total_length(parts: &[IoSlice<'_>]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Waker;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    #[tokio::test]
    async fn writes_are_held_until_the_stream_is_uncorked() {
        let mut stream = CorkedStream::new(Vec::new());
        for part in [b"one", b"two"] {
            stream.write_all(part).await.expect("there is room");
            stream.flush().await.expect("it is open");
        }
        assert_eq!(lock(&stream.0).stream, b"");
        poll_fn(|cx| stream.poll_uncork(cx)).await.expect("it is open");
        assert_eq!(lock(&stream.0).stream, b"onetwo");
        assert_eq!(lock(&stream.0).unsent.capacity(), 0);
    }

    #[tokio::test]
    async fn a_slow_reader_blocks_the_writer_and_receives_everything() {
        let (near, mut far) = duplex(1000);
        let mut stream = CorkedStream::new(near);
        let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
        let rest = &sent[stream.write(&sent).await.expect("there is room")..];
        assert!(Pin::new(&mut stream).poll_write(&mut Context::from_waker(Waker::noop()), rest).is_pending());
        let mut received = Vec::new();
        let writing = async {
            stream.write_all(rest).await?;
            stream.shutdown().await
        };
        tokio::try_join!(writing, far.read_to_end(&mut received)).expect("it is open");
        assert!(received == sent);
    }
}
