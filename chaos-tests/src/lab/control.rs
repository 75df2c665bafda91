//! Communication with the processes of a lab.

use std::{
    ffi::OsStr,
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};

use super::{OPERATION_TIMEOUT, machine, process::Process};

/// Runs a hidden subcommand that daemonizes, and returns the background process once it is ready.
pub(super) fn spawn(
    program: &Path,
    command: &str,
    arguments: &[&OsStr],
    stdin: Stdio,
    log: &Path,
) -> Result<Process> {
    let file = fs::File::options().create(true).append(true).open(log);
    let file = file.with_context(|| format!("cannot open {}", log.display()))?;
    let child = Command::new(program)
        .arg(command)
        .args(arguments)
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(file)
        .spawn()
        .with_context(|| format!("cannot run {}", program.display()))?;
    let output =
        child.wait_with_output().with_context(|| format!("cannot read the output of {command}"))?.stdout;
    let output = String::from_utf8_lossy(&output);
    // Two processes write, so their lines come in any order.
    let mut ready = false;
    let mut process = None;
    for line in output.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["ready"] => ready = true,
            ["process", pid, started] => {
                process = Some(Process {
                    pid: pid.parse().context("invalid PID")?,
                    started: started.parse().context("invalid start time")?,
                });
            }
            _ => {}
        }
    }
    if let Some(process) = process.filter(|_| ready) {
        return Ok(process);
    }
    let reason = tail(log, 3);
    Err(anyhow!("{command} failed: {}", if reason.is_empty() { "no output" } else { reason.trim() }))
}

/// Sends one control command to a node's init process, and returns its response.
pub(super) fn send_command(init: Process, command: &str) -> Result<String> {
    send_command_within(init, command, OPERATION_TIMEOUT)
}

/// Like [`send_command`], with a custom timeout.
pub(super) fn send_command_within(init: Process, command: &str, timeout: Duration) -> Result<String> {
    let path = format!("/proc/{}/root{}", init.pid, machine::CONTROL_SOCKET);
    let request = || -> Result<String> {
        let stream = UnixStream::connect(&path)?;
        stream.set_read_timeout(Some(timeout))?;
        writeln!(&stream, "{command}")?;
        let mut response = String::new();
        BufReader::new((&stream).take(10_000)).read_line(&mut response)?;
        Ok(response.trim().to_string())
    };
    let response = request()
        .with_context(|| format!("cannot communicate with the node's init process ({})", init.pid))?;
    ensure!(init.is_alive(), "the node powered off");
    match response.strip_prefix("error: ") {
        Some(error) => Err(anyhow!("{error}")),
        None => Ok(response),
    }
}

/// Waits until `condition` holds, for at most [`OPERATION_TIMEOUT`].
pub(super) fn eventually(description: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + OPERATION_TIMEOUT;
    while !condition()? {
        ensure!(
            Instant::now() <= deadline,
            "timed out after {OPERATION_TIMEOUT:?} waiting until {description}"
        );
        thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// The last lines of a file, or nothing.
pub(super) fn tail(path: &Path, lines: usize) -> String {
    let text = fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let all_lines: Vec<&str> = text.lines().collect();
    all_lines[all_lines.len().saturating_sub(lines)..].join("\n")
}
