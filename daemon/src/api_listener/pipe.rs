//! Carries a server's responses to its TLS connection without merging writes, as a socket would. Each write then becomes
//! its own TLS record. Kubernetes' Python client needs that: it reads one WebSocket frame whenever its socket is
//! readable, and would leave a second frame of the same record in its TLS buffer.

use bytes::Bytes;
use futures_util::stream;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;
use tokio_util::sync::PollSender;

const WRITE_BYTES_MAX: usize = 64 << 10;
const QUEUED_WRITES_MAX: usize = 4;

/// The writing end of a pipe that keeps writes apart.
pub struct PipeWriter(PollSender<Bytes>);

/// A read returns the bytes of one write at most.
pub(super) fn pipe() -> (impl AsyncRead + Unpin, PipeWriter) {
    let (sender, mut receiver) = mpsc::channel::<Bytes>(QUEUED_WRITES_MAX);
    let writes =
        stream::poll_fn(move |context| receiver.poll_recv(context).map(|bytes| bytes.map(io::Result::Ok)));
    (StreamReader::new(writes), PipeWriter(PollSender::new(sender)))
}

impl AsyncWrite for PipeWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let closed = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.0.poll_reserve(context)).map_err(closed)?;
        let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
        self.0.send_item(Bytes::copy_from_slice(bytes)).map_err(closed)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.close();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn writes_stay_apart_and_each_end_learns_when_the_other_closes() {
        let (mut reader, mut writer) = pipe();
        writer.write_all(b"one").await.unwrap();
        writer.write_all(b"three").await.unwrap();
        writer.shutdown().await.unwrap();
        for length in [3, 5, 0] {
            assert_eq!(reader.read(&mut [0; 64]).await.unwrap(), length);
        }

        let (reader, mut writer) = pipe();
        drop(reader);
        assert_eq!(writer.write(b"one").await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
