//! Relays bytes between two TCP connections on this node. Small messages are copied through a per-thread buffer, and
//! bulk data is moved with splice(2). An idle connection holds neither a buffer nor a pipe.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    os::fd::OwnedFd,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::{
    io::{AsyncRead, AsyncWriteExt, Interest, ReadBuf},
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

/// The size of the copy buffer. A read that fills it switches the relay to splice(2).
const BUFFER_BYTES: usize = 64 << 10;
const PIPE_BYTES: usize = 512 << 10;
/// A splice(2) transfer releases its pipe after this long without data.
const BULK_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// After one direction fails, the other gets this long to deliver what preceded the reset, such as an error response.
const RESET_GRACE_PERIOD: Duration = Duration::from_millis(50);

/// Limits the number of splice pipes, which use descriptors and kernel memory. Without a permit, data is copied
/// instead.
static PIPE_PERMITS: Semaphore = Semaphore::const_new(64);

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]);
}

/// Relays both directions until both have ended, or one fails.
pub(super) async fn relay(one: &mut TcpStream, other: &mut TcpStream) -> io::Result<()> {
    let (from_one, to_one) = one.split();
    let (from_other, to_other) = other.split();
    let has_failed = AtomicBool::new(false);
    tokio::try_join!(forward(from_one, to_other, &has_failed), forward(from_other, to_one, &has_failed))
        .map(drop)
}

/// Sets whether closing the socket sends a TCP reset. Relays enable this until they have forwarded EOF, so that if the
/// daemon exits, the receiver does not mistake a truncated stream for a complete one.
pub(super) fn set_reset_on_close(stream: &TcpStream, enabled: bool) {
    // Fails only on a closed socket.
    let _ = socket2::SockRef::from(stream).set_linger(enabled.then_some(Duration::ZERO));
}

async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, has_failed: &AtomicBool) -> io::Result<()> {
    set_reset_on_close(to.as_ref(), true);
    let result = copy_to_end(&mut from, &mut to).await;
    // Check whether the other direction failed. The kernel reports a reset only once, so if a write consumed that
    // error, this read saw a normal EOF.
    let was_reset = has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
    if result.is_ok() && !was_reset {
        set_reset_on_close(to.as_ref(), false);
        return to.shutdown().await;
    }
    if !was_reset {
        tokio::time::sleep(RESET_GRACE_PERIOD).await;
    }
    result.and(Err(io::ErrorKind::ConnectionReset.into()))
}

async fn copy_to_end(from: &mut ReadHalf<'_>, to: &mut WriteHalf<'_>) -> io::Result<()> {
    loop {
        let (length, unsent) = poll_fn(|context| poll_copy(context, from, to.as_ref())).await?;
        if length == 0 {
            return Ok(());
        }
        to.write_all(&unsent).await?;
        drop(unsent);
        if length == BUFFER_BYTES
            && let Some(pipe) = Pipe::open()
        {
            pipe.transfer(from.as_ref(), to.as_ref()).await?;
        }
    }
}

/// Reads once, and writes what `to` accepts without waiting. Returns the number of bytes read, and the unsent ones.
fn poll_copy(
    context: &mut Context<'_>,
    from: &mut ReadHalf<'_>,
    to: &TcpStream,
) -> Poll<io::Result<(usize, Vec<u8>)>> {
    BUFFER.with_borrow_mut(|buffer| {
        let mut buffer = ReadBuf::new(buffer);
        ready!(Pin::new(from).poll_read(context, &mut buffer))?;
        let data = buffer.filled();
        let sent = match if data.is_empty() { Ok(0) } else { to.try_write(data) } {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            sent => sent?,
        };
        Poll::Ready(Ok((data.len(), data[sent..].to_vec())))
    })
}

struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
    _permit: SemaphorePermit<'static>,
}

impl Pipe {
    fn open() -> Option<Self> {
        let permit = PIPE_PERMITS.try_acquire().ok()?;
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        // Enlarging the pipe is only an optimization, so ignore a failure.
        let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
        Some(Self { reader, writer, _permit: permit })
    }

    /// Splices data until `from` is idle, reaches EOF, or has TCP urgent data, which splice(2) cannot get past.
    async fn transfer(self, from: &TcpStream, to: &TcpStream) -> io::Result<()> {
        let flags = SpliceFlags::NONBLOCK;
        let fill = || match splice(from, None, &self.writer, None, PIPE_BYTES, flags) {
            // `EAGAIN` means no data or TCP urgent data, so peek to tell them apart. With urgent data, the socket must
            // stay marked readable, because no further event may come.
            Err(rustix::io::Errno::AGAIN) => {
                rustix::net::recv(from, &mut [0_u8; 1], rustix::net::RecvFlags::PEEK)?;
                match splice(from, None, &self.writer, None, PIPE_BYTES, flags) {
                    Err(rustix::io::Errno::AGAIN) => Ok(0),
                    moved => Ok(moved?),
                }
            }
            moved => Ok(moved?),
        };
        while let Ok(filled) = timeout(BULK_IDLE_TIMEOUT, from.async_io(Interest::READABLE, fill)).await {
            let mut remaining = filled?;
            if remaining == 0 {
                break;
            }
            while remaining > 0 {
                let drain = || Ok(splice(&self.reader, None, to, None, remaining, flags)?);
                remaining -= to.async_io(Interest::WRITABLE, drain).await?;
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt, net::TcpListener, task::JoinHandle};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A client, a server, and the relay between them.
    async fn connect() -> (TcpStream, TcpStream, JoinHandle<io::Result<()>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pair = async || {
            let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            (near, listener.accept().await.unwrap().0)
        };
        let (client, mut one) = pair().await;
        let (mut other, server) = pair().await;
        (client, server, tokio::spawn(async move { relay(&mut one, &mut other).await }))
    }

    async fn send_and_close(from: &mut TcpStream, to: &mut TcpStream, data: &[u8]) {
        let send = async {
            from.write_all(data).await?;
            from.shutdown().await
        };
        let mut received = Vec::new();
        let both = async { tokio::try_join!(send, to.read_to_end(&mut received)) };
        timeout(TIMEOUT, both).await.unwrap().unwrap();
        assert!(received == data, "{} of {} bytes", received.len(), data.len());
    }

    #[tokio::test]
    async fn data_of_any_size_arrives_intact_and_is_answered_after_a_half_close() {
        for length in [0, 1, BUFFER_BYTES - 1, BUFFER_BYTES, BUFFER_BYTES + 1, 16 << 20] {
            let data: Vec<u8> = (0..length).map(|it| (it % 251) as u8).collect();
            let (mut client, mut server, relay) = connect().await;
            send_and_close(&mut client, &mut server, &data).await;
            send_and_close(&mut server, &mut client, &data).await;
            relay.await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn an_interrupted_relay_resets_both_sides() {
        let (mut client, mut server, relay) = connect().await;
        client.write_u8(1).await.unwrap();
        server.read_u8().await.unwrap();
        relay.abort();
        for mut side in [client, server] {
            assert_eq!(side.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        }
    }

    #[tokio::test]
    async fn a_response_arrives_before_the_reset_that_rejects_an_upload() {
        let (mut client, mut server, _relay) = connect().await;
        client.set_nodelay(true).unwrap();
        client.write_u8(1).await.unwrap();
        server.read_u8().await.unwrap();
        server.writable().await.unwrap();
        // The relay shares this thread, so it finds both directions ready.
        server.try_write(&[2]).unwrap();
        set_reset_on_close(&server, true);
        drop(server);
        client.try_write(&[1]).unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
        assert_eq!(client.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn urgent_data_does_not_stall_a_bulk_transfer() {
        let (mut client, mut server, _relay) = connect().await;
        let data = vec![1; 8 << 20];
        let mut received = vec![0; 8 << 20];
        tokio::try_join!(client.write_all(&data), server.read_exact(&mut received)).unwrap();
        socket2::SockRef::from(&client).send_out_of_band(b"!").unwrap();
        client.write_all(b"x").await.unwrap();
        assert_eq!(timeout(TIMEOUT, server.read_u8()).await.unwrap().unwrap(), b'x');
    }

    #[tokio::test]
    async fn a_reset_during_a_bulk_transfer_is_an_error() {
        let (mut client, mut server, relay) = connect().await;
        let data = vec![1; 8 << 20];
        let mut received = vec![0; 8 << 20];
        tokio::try_join!(client.write_all(&data), server.read_exact(&mut received)).unwrap();
        socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        assert!(timeout(TIMEOUT, relay).await.unwrap().unwrap().is_err());
    }
}
