//! Requests from the host to a VM: run a command in it, or check whether it can reach another node.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::SocketAddr,
    os::unix::net::UnixStream,
    process::ExitCode,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail};

use super::{
    GUEST_SOCKET,
    agent::{CHUNK_MAX, ChunkKind, Request, receive, send},
};
use crate::lab::process::Process;

/// The time allowed beyond the VM's own limit.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

fn send_request(supervisor: Process, request: &Request) -> Result<UnixStream> {
    let path = format!("/proc/{}/root{GUEST_SOCKET}", supervisor.pid);
    let mut stream = UnixStream::connect(&path).with_context(|| format!("cannot connect to {path}"))?;
    writeln!(stream, "{}", serde_json::to_string(request)?)?;
    Ok(stream)
}

/// Runs a command in the VM, with this process's standard streams, and exits with its code.
pub(in crate::lab) fn run(supervisor: Process, args: Vec<String>) -> Result<ExitCode> {
    let stream = send_request(supervisor, &Request::Run(args))?;
    let out = stream.try_clone().context("cannot duplicate a socket")?;
    thread::spawn(move || {
        let mut input = std::io::stdin();
        let mut chunk = vec![0; CHUNK_MAX];
        // An empty chunk means EOF.
        while let Ok(length) = input.read(&mut chunk) {
            if send(&out, ChunkKind::Input, &chunk[..length]).is_err() || length == 0 {
                return;
            }
        }
    });
    loop {
        let (kind, chunk) = receive(&stream).context("the VM has stopped or is not responding")?;
        let written = match kind {
            ChunkKind::Output => std::io::stdout().write_all(&chunk).and_then(|()| std::io::stdout().flush()),
            ChunkKind::Error => std::io::stderr().write_all(&chunk),
            ChunkKind::Exit => {
                let code = chunk.try_into().map(i32::from_be_bytes);
                let code = code.ok().context("invalid exit status")?;
                return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
            }
            ChunkKind::Input => Ok(()),
        };
        // The reader is gone: the command ends with this process.
        written.context("cannot write the command's output")?;
    }
}

/// Whether the VM gets a response from this address within `timeout`.
pub(in crate::lab) fn reaches(supervisor: Process, target: SocketAddr, timeout: Duration) -> Result<bool> {
    let millis = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let stream = send_request(supervisor, &Request::Reach(target, millis))?;
    stream.set_read_timeout(Some(timeout + TIMEOUT_MARGIN))?;
    let mut response = String::new();
    BufReader::new(stream.take(10_000)).read_line(&mut response)?;
    match response.trim() {
        "yes" => Ok(true),
        "no" => Ok(false),
        other => bail!("cannot probe {target}: {other}"),
    }
}
