//! Health checks (exec, HTTP, gRPC and TCP probes), and hooks that run in a container, such as those around a backup.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use rswarm_control::model;
use rswarm_shim::protocol::ExecOptions;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::unix::pipe;
use tokio::time::timeout;

use super::{ExecExit, Executor, dial, probe_protocols};

/// How much of a probe's output is kept, in bytes.
const OUTPUT_MAX: usize = 4096;
/// How many trailing bytes of a hook's output are kept for the error message.
const HOOK_OUTPUT_MAX: usize = 400;
/// How long a killed process may take to exit. After that the container's shim is considered broken.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long output is drained after the process and its descendants have exited.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A way to check whether a container is healthy.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Probe {
    /// Healthy if this command, run in the container as the container's user, exits with 0.
    Exec {
        /// The executable, which is looked up in the container's `PATH`, and its arguments.
        args: Vec<String>,
    },
    /// Healthy if a GET request returns a status from 200 to 399.
    Http {
        /// The container's port.
        port: u16,
        /// The path, beginning with `/`; may have a query.
        path: String,
        /// Whether to use HTTPS, without verifying the certificate.
        tls: bool,
        /// Request headers, as `Name: value`.
        headers: Vec<String>,
    },
    /// Healthy if the gRPC health checking protocol reports `SERVING`.
    Grpc {
        /// The container's port.
        port: u16,
        /// The service; empty for the whole server.
        service: String,
    },
    /// Healthy if the container accepts a connection.
    Tcp {
        /// The container's port.
        port: u16,
    },
}

impl From<&model::Probe> for Probe {
    fn from(probe: &model::Probe) -> Self {
        match probe.clone() {
            model::Probe::Command(args) => Self::Exec { args },
            model::Probe::Shell(line) => Self::Exec { args: vec!["/bin/sh".into(), "-c".into(), line] },
            model::Probe::Http(model::HttpProbe { path, port, tls, headers }) => {
                Self::Http { port, path, tls, headers }
            }
            model::Probe::Grpc(model::GrpcProbe { port, service }) => Self::Grpc { port, service },
            model::Probe::Tcp(port) => Self::Tcp { port },
        }
    }
}

/// The result of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeOutcome {
    /// The container is healthy.
    pub is_healthy: bool,
    /// The command's output, the server's response, or the error, for users. At most 4 KiB.
    pub output: String,
}

impl Executor {
    /// Probes a container once. The probe fails if it takes longer than `limit`. On timeout, or if the future is
    /// dropped, the probe's process and all its descendants are killed.
    pub async fn probe(&self, id: &str, probe: &Probe, limit: Duration) -> ProbeOutcome {
        let outcome = match probe {
            Probe::Exec { args } => self.probe_by_exec(id, args, limit).await,
            Probe::Grpc { port, service } => {
                let check = Box::pin(async {
                    let checked =
                        probe_protocols::check_grpc(self.dial_probe(id, *port).await?, *port, service).await;
                    checked
                        .map(|()| "SERVING".to_owned())
                        .map_err(|error| format!("gRPC check of port {port} failed: {error}"))
                });
                timeout(limit, check).await.unwrap_or_else(|_| Err(timeout_message(limit)))
            }
            Probe::Http { port, path, tls, headers } => {
                let check = Box::pin(async {
                    let stream = self.dial_probe(id, *port).await?;
                    if !tls {
                        return probe_http(stream, *port, path, headers).await;
                    }
                    let stream = probe_protocols::start_tls(stream).await;
                    let stream =
                        stream.map_err(|error| format!("TLS handshake on port {port} failed: {error}"))?;
                    probe_http(stream, *port, path, headers).await
                });
                timeout(limit, check).await.unwrap_or_else(|_| Err(timeout_message(limit)))
            }
            Probe::Tcp { port } => {
                let check = async {
                    self.dial_probe(id, *port).await.map(|_| format!("port {port} accepts connections"))
                };
                timeout(limit, check).await.unwrap_or_else(|_| Err(timeout_message(limit)))
            }
        };
        let (healthy, mut output) = match outcome {
            Ok(output) => (true, output),
            Err(output) => (false, output),
        };
        output.truncate(output.floor_char_boundary(OUTPUT_MAX));
        ProbeOutcome { is_healthy: healthy, output }
    }

    /// Runs a command as the container's user. Its descendants are killed when it exits or times out, and if the future
    /// is dropped.
    ///
    /// # Errors
    /// Returns a message with the failure, such as `exited with code 1`, and the tail of the command's output.
    pub async fn run_hook(&self, id: &str, args: &[String], limit: Duration) -> Result<(), String> {
        self.exec_hook(
            id,
            ExecOptions { args: args.to_vec(), contained: true, ..ExecOptions::default() },
            limit,
        )
        .await
    }

    pub(super) async fn exec_hook(&self, id: &str, exec: ExecOptions, limit: Duration) -> Result<(), String> {
        let (mut reader, stdio) = output_pipe().map_err(|error| format!("failed: {error}"))?;
        let timeout_ms = u64::try_from(limit.as_millis()).ok();
        let exec = ExecOptions { timeout_ms, ..exec };
        let entry = self.entry(id).map_err(|error| format!("failed: {error}"))?;
        let delay = self.delay_freezes(&entry).await;
        let run = timeout(limit.saturating_add(KILL_TIMEOUT), async {
            let mut process = self.start_exec(id, exec, stdio.into()).await?;
            drop(delay);
            process.wait().await
        });
        let mut output = Vec::new();
        let failure = match run_collecting_output(read_tail(&mut reader, &mut output), run).await {
            Ok(Ok(ExecExit { timed_out: true, .. })) => timeout_message(limit),
            Ok(Ok(ExecExit { code: 0, .. })) => return Ok(()),
            Ok(Ok(ExecExit { code, .. })) => format!("exited with code {code}"),
            Ok(Err(error)) => format!("failed: {error}"),
            Err(_) => format!("{}, and cannot be killed", timeout_message(limit)),
        };
        match String::from_utf8_lossy(&output).trim() {
            "" => Err(failure),
            output => Err(format!("{failure}: {output}")),
        }
    }

    async fn dial_probe(&self, id: &str, port: u16) -> Result<tokio::net::TcpStream, String> {
        let running = self.main_process(id).map_err(|error| error.to_string())?;
        let meta = &self.entry(id).map_err(|error| error.to_string())?.meta;
        let Some(address) = meta.probe_address.filter(|_| !meta.loopback_ports.contains(&port)) else {
            let connected = dial::connect(&running, port).await;
            return connected.map_err(|error| format!("cannot connect to port {port}: {error}"));
        };
        let connected = dial::connect_to(&running, (address, port).into()).await;
        connected.map_err(|error| format!("cannot connect to port {port} of {address}: {error}"))
    }

    async fn probe_by_exec(&self, id: &str, args: &[String], limit: Duration) -> Result<String, String> {
        let to_message = |error: io::Error| error.to_string();
        let (mut reader, stdio) = output_pipe().map_err(to_message)?;
        let timeout_ms = u64::try_from(limit.as_millis()).ok();
        let exec = ExecOptions { args: args.to_vec(), timeout_ms, contained: true, ..ExecOptions::default() };
        let run = timeout(limit + KILL_TIMEOUT, self.exec(id, exec, stdio));
        let mut output = Vec::new();
        let result = run_collecting_output(read_head(&mut reader, &mut output), run).await;
        let output = String::from_utf8_lossy(&output).into_owned();
        match result {
            Ok(Ok(ExecExit { timed_out: true, .. })) => {
                Err(format!("{}\n{output}", timeout_message(limit)).trim_end().into())
            }
            Ok(Ok(ExecExit { code: 0, .. })) => Ok(output),
            Ok(Ok(ExecExit { code, .. })) if output.is_empty() => Err(format!("exit code {code}")),
            Ok(Ok(_)) => Err(output),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("{}, and the process cannot be killed", timeout_message(limit))),
        }
    }
}

fn timeout_message(limit: Duration) -> String {
    format!("timed out after {limit:?}")
}

/// Standard streams for a process without input, and a reader for its output.
fn output_pipe() -> io::Result<(pipe::Receiver, [OwnedFd; 3])> {
    let (reader, writer) = io::pipe()?;
    let writer = OwnedFd::from(writer);
    let stdio = [File::open("/dev/null")?.into(), writer.try_clone()?, writer];
    Ok((pipe::Receiver::from_owned_fd(reader.into())?, stdio))
}

/// Awaits `run` while collecting output, and keeps draining briefly after it completes.
async fn run_collecting_output<T>(read: impl Future<Output = ()>, run: impl Future<Output = T>) -> T {
    let mut read = std::pin::pin!(read);
    let mut run = std::pin::pin!(run);
    let mut is_eof = false;
    let result = loop {
        tokio::select! {
            result = &mut run => break result,
            () = &mut read, if !is_eof => is_eof = true,
        }
    };
    if !is_eof {
        let _ = timeout(DRAIN_TIMEOUT, read).await;
    }
    result
}

/// Reads until EOF so that the writer never blocks, but keeps only the first `OUTPUT_MAX` bytes.
async fn read_head(reader: &mut pipe::Receiver, output: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        let remaining = OUTPUT_MAX - output.len();
        output.extend_from_slice(&buffer[..count.min(remaining)]);
    }
}

async fn read_tail(reader: &mut pipe::Receiver, output: &mut Vec<u8>) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        output.extend_from_slice(&buffer[..count]);
        output.drain(..output.len().saturating_sub(HOOK_OUTPUT_MAX));
    }
}

async fn probe_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    port: u16,
    path: &str,
    headers: &[String],
) -> Result<String, String> {
    let failed = |error: hyper::Error| format!("HTTP request to port {port} failed: {error}");
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let host = format!("localhost:{port}");
    let defaults = [
        ("host", &*host),
        ("user-agent", concat!("rswarm/", env!("CARGO_PKG_VERSION"))),
        ("connection", "close"),
    ];
    let mut headers: Vec<_> = headers.iter().filter_map(|header| header.split_once(':')).collect();
    for default in defaults {
        if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(default.0)) {
            headers.push(default);
        }
    }
    let request = headers
        .into_iter()
        .fold(http::Request::get(path), |request, (name, value)| request.header(name, value.trim()))
        .body(Empty::<Bytes>::new())
        .map_err(|error| format!("invalid request path {path:?}: {error}"))?;
    let check = async {
        let response = sender.send_request(request).await.map_err(failed)?;
        let status = response.status();
        let mut output = format!("HTTP {status}\n").into_bytes();
        let mut body = response.into_body();
        while output.len() < OUTPUT_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            let data = frame.into_data().unwrap_or_default();
            output.extend_from_slice(&data[..data.len().min(OUTPUT_MAX - output.len())]);
        }
        let output = String::from_utf8_lossy(&output).trim_end().to_owned();
        if status.is_success() || status.is_redirection() { Ok(output) } else { Err(output) }
    };
    let mut check = std::pin::pin!(check);
    tokio::select! {
        reply = &mut check => reply,
        // The connection closed. Finish the check anyway, because the response may already have arrived.
        _ = connection => check.await,
    }
}
