//! Forwards a client's input to a process. Data is queued until it is read; signals and window sizes are not.

use super::enter::{OutputSender, send_output};
use rswarm_containers::executor::Executor;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_output::What as Output;
use rustix::termios::Winsize;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::unix::pipe;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Streaming;

/// The flow-control window: how many bytes a client may send before the process reads them.
pub const WINDOW_BYTES: usize = 256 * 1024;

/// The process that receives the input.
#[derive(Clone, Copy)]
pub enum InputTarget {
    /// The container's main process.
    MainProcess,
    /// An exec process, by its PID.
    Exec(i32),
}

/// Forwards a client's input to a process. Data that the process does not read delays neither signals nor
/// window sizes.
pub async fn forward_input(
    executor: Arc<Executor>,
    id: String,
    target: InputTarget,
    stdin: Option<pipe::Sender>,
    terminal: Option<Arc<PtyMaster>>,
    mut input: Streaming<pb::EnterInput>,
    sink: OutputSender,
) {
    let (queue, chunks) = mpsc::unbounded_channel();
    let credit = Arc::new(Semaphore::new(WINDOW_BYTES));
    let writing = write(&executor, &id, target, stdin, terminal.clone(), chunks, sink);
    let receiving = async {
        // When this future completes, the queue closes, and the writer finishes after the remaining chunks.
        let queue = queue;
        while let Ok(Some(message)) = input.message().await {
            match message.what {
                Some(Input::Data(bytes)) => {
                    // A client that stays within its flow-control window never blocks here.
                    let size = u32::try_from(bytes.len().clamp(1, WINDOW_BYTES)).unwrap_or(u32::MAX);
                    let Ok(consumed) = credit.clone().acquire_many_owned(size).await else { return };
                    let _ = queue.send(InputChunk::Data(bytes, consumed));
                }
                Some(Input::End(_)) => {
                    let _ = queue.send(InputChunk::End);
                }
                Some(Input::Resize(size)) => {
                    if let Some(terminal) = &terminal {
                        terminal.resize(&size);
                    }
                }
                Some(Input::Signal(signal)) => {
                    let sent = match target {
                        InputTarget::MainProcess => executor.kill(&id, signal).await,
                        InputTarget::Exec(pid) => executor.signal(&id, pid, signal).await,
                    };
                    if let Err(error) = sent {
                        tracing::debug!(%error, "cannot deliver a signal");
                    }
                }
                Some(Input::Open(_)) | None => {}
            }
        }
    };
    tokio::join!(receiving, writing);
}

/// A chunk of input, with the flow-control credit that it uses.
enum InputChunk {
    Data(bytes::Bytes, OwnedSemaphorePermit),
    End,
}

/// Writes queued input to a process, and grants the client more credit as the process reads.
async fn write(
    executor: &Executor,
    id: &str,
    target: InputTarget,
    mut stdin: Option<pipe::Sender>,
    terminal: Option<Arc<PtyMaster>>,
    mut chunks: mpsc::UnboundedReceiver<InputChunk>,
    sink: OutputSender,
) {
    let mut consumed = 0;
    let mut acknowledged = 0;
    while let Some(chunk) = chunks.recv().await {
        let InputChunk::Data(bytes, credit) = chunk else {
            let was_open = stdin.take().is_some();
            if let (InputTarget::MainProcess, true) = (target, was_open)
                && let Err(error) = executor.close_stdin(id).await
            {
                tracing::debug!(%error, "cannot close the container's stdin");
            }
            if let Some(terminal) = &terminal {
                // Has the same effect as typing Ctrl-D.
                let _ = terminal.write_all(b"\x04").await;
            }
            continue;
        };
        if let Some(terminal) = &terminal {
            let _ = terminal.write_all(&bytes).await;
        } else if let Some(pipe) = &mut stdin
            && pipe.write_all(&bytes).await.is_err()
        {
            // The process has closed its stdin; its output is still read.
            stdin = None;
        }
        drop(credit);
        consumed += bytes.len() as u64;
        if consumed - acknowledged >= WINDOW_BYTES as u64 / 4 {
            acknowledged = consumed;
            send_output(&sink, Output::Credit(consumed + WINDOW_BYTES as u64)).await;
        }
    }
}

/// The master side of a pseudoterminal.
pub struct PtyMaster(AsyncFd<OwnedFd>);

impl PtyMaster {
    pub fn new(master: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&master, true)?;
        // SAFETY: the descriptor stays open for as long as this value owns it, and nothing here replaces it.
        Ok(Self(unsafe { AsyncFd::register(master) }?))
    }

    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.async_io(Interest::READABLE, |fd| Ok(rustix::io::read(fd, &mut *buffer)?)).await
    }

    async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = self.0.async_io(Interest::WRITABLE, |fd| Ok(rustix::io::write(fd, bytes)?)).await?;
            bytes = &bytes[count..];
        }
        Ok(())
    }

    pub fn resize(&self, size: &pb::WindowSize) {
        let side = |size: u32| u16::try_from(size).unwrap_or(u16::MAX);
        let ws_row = side(size.rows);
        let ws_col = side(size.columns);
        let size = Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
        // Fails once the terminal has hung up, which is harmless.
        let _ = rustix::termios::tcsetwinsize(self.0.get_ref().as_fd(), size);
    }
}
