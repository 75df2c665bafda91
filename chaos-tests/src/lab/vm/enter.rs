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
    DOOR,
    agent::{CHUNK_MAX, Kind, Request, receive, send},
};
use crate::lab::process::Process;

/// The time allowed beyond the machine's own limit.
const MARGIN: Duration = Duration::from_secs(10);

fn begin(case: Process, request: &Request) -> Result<UnixStream> {
    let path = format!("/proc/{}/root{DOOR}", case.pid);
    let mut stream = UnixStream::connect(&path).with_context(|| format!("cannot connect to {path}"))?;
    writeln!(stream, "{}", serde_json::to_string(request)?)?;
    Ok(stream)
}

/// Runs a command in the machine, with this process's standard streams, and exits with its code.
pub(in crate::lab) fn run(case: Process, words: Vec<String>) -> Result<ExitCode> {
    let stream = begin(case, &Request::Run(words))?;
    let out = stream.try_clone().context("cannot duplicate a socket")?;
    thread::spawn(move || {
        let (mut input, mut chunk) = (std::io::stdin(), vec![0; CHUNK_MAX]);
        // An empty chunk means EOF.
        while let Ok(length) = input.read(&mut chunk) {
            if send(&out, Kind::Input, &chunk[..length]).is_err() || length == 0 {
                return;
            }
        }
    });
    loop {
        let (kind, chunk) = receive(&stream).context("the VM has stopped or is not responding")?;
        let written = match kind {
            Kind::Output => std::io::stdout().write_all(&chunk).and_then(|()| std::io::stdout().flush()),
            Kind::Error => std::io::stderr().write_all(&chunk),
            Kind::Ended => {
                let code = chunk.try_into().map(i32::from_be_bytes);
                let code = code.ok().context("invalid exit status")?;
                return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
            }
            Kind::Input => Ok(()),
        };
        // The reader is gone: the command ends with this process.
        written.context("cannot write the command's output")?;
    }
}

/// Whether the VM gets a response from this address within `bound`.
pub(in crate::lab) fn reaches(case: Process, target: SocketAddr, bound: Duration) -> Result<bool> {
    let millis = u64::try_from(bound.as_millis()).unwrap_or(u64::MAX);
    let stream = begin(case, &Request::Reach(target, millis))?;
    stream.set_read_timeout(Some(bound + MARGIN))?;
    let mut response = String::new();
    BufReader::new(stream.take(10_000)).read_line(&mut response)?;
    match response.trim() {
        "yes" => Ok(true),
        "no" => Ok(false),
        other => bail!("cannot probe {target}: {other}"),
    }
}
