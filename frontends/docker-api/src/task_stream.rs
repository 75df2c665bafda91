//! Streams into a container: connects a client to the standard streams of a process, or to the container's files.

use crate::limits::Permit;
use crate::{Api, Call, Client, Failure, Reply, hijack, pb, streams};
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind as Kind;
use rswarm_proto::v1::enter_output::What as Output;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The number of input chunks buffered for the daemon.
const CHANNEL_CAPACITY: usize = 16;
/// How often to check whether an idle client has disconnected. Without the check, an idle stream would leak.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The read buffer size, in bytes.
const READ_BUFFER_BYTES: usize = 32 * 1024;

/// An open stream to a process, or to the files of a container.
pub(crate) struct TaskStream {
    input: mpsc::Sender<pb::EnterInput>,
    output: Streaming<pb::EnterOutput>,
    /// Flow-control credit: the total number of input bytes that the process accepts.
    credit: u64,
    tty: bool,
    /// Why the process failed to start.
    start_error: Option<pb::EnterFailed>,
    _permit: Permit,
}

pub(crate) fn input(payload: Input) -> pb::EnterInput {
    pb::EnterInput { what: Some(payload) }
}

impl TaskStream {
    /// Opens a stream to a task. `tty` says whether the process has a terminal, unless the task reports otherwise.
    pub(crate) async fn open(
        api: &Api,
        client: &mut Client,
        task: String,
        kind: Kind,
        tty: bool,
    ) -> Result<Self, Failure> {
        let permits = if matches!(kind, Kind::Copy(_)) {
            &api.shared.limits.copies
        } else {
            &api.shared.limits.streams
        };
        let permit = permits.try_acquire().ok_or_else(|| {
            let message = "too many exec, attach or copy sessions on this node; try again later";
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
        })?;
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let open = input(Input::Open(pb::EnterOpen { task, stream_kind: Some(kind) }));
        // Cannot fail: the channel is empty and the receiver is alive.
        let _ = sender.send(open).await;
        let output = client.containers.enter(ReceiverStream::new(receiver)).await?.into_inner();
        let mut stream =
            Self { input: sender, output, credit: u64::MAX, tty, start_error: None, _permit: permit };
        loop {
            match stream.next().await? {
                Some(Output::Opened(_)) => return Ok(stream),
                Some(Output::Streams(streams)) => stream.tty = streams.tty,
                Some(Output::Credit(bytes)) => stream.credit = bytes,
                Some(Output::Failed(failed)) => {
                    stream.start_error = Some(failed);
                    return Ok(stream);
                }
                Some(_) => {}
                None => {
                    let message = "the stream to the container closed unexpectedly";
                    return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message));
                }
            }
        }
    }

    /// The next message; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Output>, Failure> {
        Ok(self.output.message().await?.and_then(|message| message.what))
    }

    /// A sender for further input, such as the size of a terminal.
    pub(crate) fn input(&self) -> mpsc::Sender<pb::EnterInput> {
        self.input.clone()
    }

    /// Why the process failed to start.
    pub(crate) fn start_error(&self) -> Option<&pb::EnterFailed> {
        self.start_error.as_ref()
    }

    /// Connects the client to the process. `on_exit` receives the exit code before the client sees EOF.
    pub(crate) fn connect(
        self,
        call: &mut Call,
        on_exit: impl FnOnce(Option<i32>) + Send + 'static,
    ) -> Result<Reply, Failure> {
        let kind = streams::content_type(self.tty, call.version);
        if !call.headers.contains_key(UPGRADE) {
            return Ok(self.stream_output(kind, on_exit));
        }
        let upgrade = call.upgrade().ok_or_else(|| Failure::invalid("this connection cannot be upgraded"))?;
        let is_docker_cli = hijack::is_docker_cli(&call.headers);
        tokio::spawn(async move {
            match upgrade.await {
                Ok(connection) if !is_docker_cli => {
                    self.relay(hijack::wait_until_headers_read(connection).await, false, on_exit).await
                }
                Ok(connection) => self.relay(TokioIo::new(connection), true, on_exit).await,
                Err(error) => {
                    tracing::debug!(%error, "client disconnected before the connection was upgraded");
                    on_exit(None);
                }
            }
        });
        Ok(Reply::empty(StatusCode::SWITCHING_PROTOCOLS)
            .header(CONNECTION, HeaderValue::from_static("Upgrade"))
            .header(UPGRADE, HeaderValue::from_static("tcp"))
            .header(CONTENT_TYPE, HeaderValue::from_static(kind)))
    }

    /// Streams the output as an ordinary response, for clients that send no input.
    fn stream_output(self, kind: &'static str, on_exit: impl FnOnce(Option<i32>) + Send + 'static) -> Reply {
        let (local_end, mut remote_end) = tokio::io::duplex(READ_BUFFER_BYTES);
        let (sender, receiver) = mpsc::channel::<io::Result<Bytes>>(CHANNEL_CAPACITY);
        tokio::spawn(self.relay(local_end, false, on_exit));
        tokio::spawn(async move {
            let mut buffer = vec![0; READ_BUFFER_BYTES];
            loop {
                let read = tokio::select! {
                    () = sender.closed() => return,
                    read = remote_end.read(&mut buffer) => read,
                };
                let Ok(count @ 1..) = read else { return };
                if sender.send(Ok(Bytes::copy_from_slice(&buffer[..count]))).await.is_err() {
                    return;
                }
            }
        });
        Reply::stream(kind, receiver)
    }

    /// Relays bytes in both directions until the process exits or the client disconnects.
    async fn relay(
        mut self,
        connection: impl AsyncRead + AsyncWrite,
        reads_to_end: bool,
        on_exit: impl FnOnce(Option<i32>),
    ) {
        let (mut reader, mut writer) = tokio::io::split(connection);
        let code = match self.start_error.take() {
            Some(failed) => {
                let message =
                    streams::frame_output(self.tty, true, format!("{}\r\n", failed.message).as_bytes());
                let _ = writer.write_all(&message).await;
                Some(failed.code)
            }
            None => self.copy_both_ways(&mut reader, &mut writer).await,
        };
        // Discard the exit code if the client disconnected early, because the process may have succeeded on truncated
        // input.
        let disconnected_early = reads_to_end && is_disconnected(&mut writer).await;
        on_exit(code.filter(|_| !disconnected_early));
        let _ = writer.shutdown().await;
    }

    async fn copy_both_ways(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Option<i32> {
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        let mut sent = 0_u64;
        let mut reads = true;
        loop {
            // Read no more input than the flow-control credit allows, so that output is never blocked behind input.
            let max_bytes = usize::try_from(self.credit.saturating_sub(sent))
                .unwrap_or(READ_BUFFER_BYTES)
                .min(READ_BUFFER_BYTES);
            let message = tokio::select! {
                message = self.output.message() => message,
                read = reader.read(&mut buffer[..max_bytes]), if reads && max_bytes > 0 => {
                    let what = match read {
                        Ok(count @ 1..) => {
                            sent += count as u64;
                            Input::Data(Bytes::copy_from_slice(&buffer[..count]))
                        }
                        // Close stdin but keep relaying, because a client that half-closes its connection still reads
                        // the output.
                        _ => {
                            reads = false;
                            Input::End(true)
                        }
                    };
                    let _ = self.input.send(input(what)).await;
                    continue;
                }
                () = tokio::time::sleep(DISCONNECT_CHECK_INTERVAL), if !reads || max_bytes == 0 => {
                    if is_disconnected(writer).await {
                        return None;
                    }
                    continue;
                }
            };
            let output = match message {
                Ok(Some(pb::EnterOutput { what })) => what?,
                Ok(None) => return None,
                Err(status) => {
                    let text =
                        format!("lost the stream to the container: {}\r\n", Failure::from(status).message);
                    let _ = writer.write_all(&streams::frame_output(self.tty, true, text.as_bytes())).await;
                    return None;
                }
            };
            let chunk = match output {
                Output::Stdout(bytes) => streams::frame_output(self.tty, false, &bytes),
                Output::Stderr(bytes) => streams::frame_output(self.tty, true, &bytes),
                Output::Credit(bytes) => {
                    self.credit = bytes;
                    continue;
                }
                Output::ExitCode(code) => return Some(code),
                Output::Failed(failed) => {
                    let text = format!("{}\r\n", failed.message);
                    let _ = writer.write_all(&streams::frame_output(self.tty, true, text.as_bytes())).await;
                    return Some(failed.code);
                }
                Output::Opened(_) | Output::End(_) | Output::Streams(_) => continue,
            };
            writer.write_all(&chunk).await.ok()?;
            writer.flush().await.ok()?;
        }
    }
}

/// Whether a client has disconnected. A half-closed connection still counts as open.
async fn is_disconnected(writer: &mut (impl AsyncWrite + Unpin)) -> bool {
    // An empty write succeeds only on an open connection.
    writer.write(&[]).await.is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixStream;

    #[tokio::test]
    async fn a_client_that_only_reads_is_not_gone() {
        let (mut client, mut server) = UnixStream::pair().expect("a pair of sockets");
        client.shutdown().await.expect("it ends its input");
        assert_eq!(server.read(&mut [0]).await.expect("it is open"), 0);
        assert!(!is_disconnected(&mut server).await);
        drop(client);
        assert!(is_disconnected(&mut server).await);
        let (near, mut far) = tokio::io::duplex(1);
        assert!(!is_disconnected(&mut far).await);
        drop(near);
        assert!(is_disconnected(&mut far).await);
    }
}
