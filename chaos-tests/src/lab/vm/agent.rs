//! The guest agent of a VM node. It listens on its own port on the lab's network, and serves clients that know
//! its key.
//!
//! A connection begins with the key and a [`Request`], one line each. The rest of the connection is forwarded to
//! the requested socket, or carries a command's I/O as chunks, each prefixed with its kind and length.

use std::{
    ffi::OsString,
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            net::UnixStream,
            process::{CommandExt, ExitStatusExt},
        },
    },
    process::{ChildStdin, Command, ExitCode, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, killpg},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

use crate::lab::machine::{CONTROL_SOCKET, DOCKER_SOCKET, SOCKET, environment};

/// `lab-agent`: serves connections to its standard input, a listening socket.
pub(in crate::lab) const AGENT_COMMAND: &str = "lab-agent";
/// The agent's TCP port.
pub(in crate::lab) const PORT: u16 = 1022;
/// The environment variable that holds the agent's key.
pub(super) const KEY_VARIABLE: &str = "RSWARM_LAB_KEY";

/// The maximum size of a connection's first two lines, in bytes.
pub(super) const LINE_MAX: u64 = 256 << 10;
/// The maximum size of a chunk, in bytes.
pub(super) const CHUNK_MAX: usize = 64 << 10;
/// The timeout for the first two lines.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two attempts to reach a VM.
const RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::lab) enum Request {
    /// Connects to the VM's init process.
    #[serde(rename = "orders")]
    Control,
    /// Connects to its daemon.
    Daemon,
    /// Connects to its Docker API.
    Docker,
    /// Runs a command.
    Run(Vec<String>),
    /// Checks whether this address responds within the given milliseconds. The response is `yes`, `no`, or an error.
    Reach(SocketAddr, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkKind {
    /// Input for the command; an empty chunk means EOF.
    Input = 0,
    /// The command's standard output.
    Output = 1,
    /// The command's standard error.
    Error = 2,
    /// The command's exit code, in four bytes.
    Exit = 3,
}

impl ChunkKind {
    fn from_byte(number: u8) -> Option<Self> {
        [Self::Input, Self::Output, Self::Error, Self::Exit].into_iter().find(|kind| *kind as u8 == number)
    }
}

pub(super) fn send(mut to: impl Write, kind: ChunkKind, chunk: &[u8]) -> std::io::Result<()> {
    let mut bytes = Vec::with_capacity(5 + chunk.len());
    bytes.push(kind as u8);
    bytes.extend((chunk.len() as u32).to_be_bytes());
    bytes.extend(chunk);
    to.write_all(&bytes)
}

pub(super) fn receive(mut from: impl Read) -> Result<(ChunkKind, Vec<u8>)> {
    let mut header = [0; 5];
    from.read_exact(&mut header)?;
    let [kind, length @ ..] = header;
    let length = u32::from_be_bytes(length) as usize;
    ensure!(length <= CHUNK_MAX, "chunk too large: {length} bytes");
    let mut chunk = vec![0; length];
    from.read_exact(&mut chunk)?;
    Ok((ChunkKind::from_byte(kind).context("unknown chunk kind")?, chunk))
}

/// Copies until EOF or an error.
pub(super) fn copy_until_eof(mut from: impl Read, mut to: impl Write) {
    // Either side may disconnect at any time; the other then sees EOF.
    let _ = std::io::copy(&mut from, &mut to);
}

/// A stream socket of either kind.
pub(super) trait Stream: Read + Write + Sized + Send + 'static {
    fn duplicate(&self) -> std::io::Result<Self>;
    fn close(&self, how: Shutdown);
}

impl Stream for TcpStream {
    fn duplicate(&self) -> std::io::Result<Self> {
        self.try_clone()
    }
    fn close(&self, how: Shutdown) {
        let _ = self.shutdown(how);
    }
}

impl Stream for UnixStream {
    fn duplicate(&self) -> std::io::Result<Self> {
        self.try_clone()
    }
    fn close(&self, how: Shutdown) {
        let _ = self.shutdown(how);
    }
}

/// Relays data between two connections until both directions are closed.
pub(super) fn relay(one: impl Stream, other: impl Stream) -> Result<()> {
    let mut one_out = one.duplicate()?;
    let mut other_in = other.duplicate()?;
    let reverse_copy = thread::spawn(move || {
        copy_until_eof(&mut other_in, &mut one_out);
        one_out.close(Shutdown::Write);
    });
    let (mut one, mut other) = (one, other);
    copy_until_eof(&mut one, &mut other);
    other.close(Shutdown::Write);
    let _ = reverse_copy.join();
    Ok(())
}

/// Runs the hidden command.
pub(in crate::lab) fn serve() -> Result<ExitCode> {
    let key = std::env::var(KEY_VARIABLE).context("no key was given")?;
    let socket = std::io::stdin().as_fd().try_clone_to_owned().context("no socket was given")?;
    accept(&TcpListener::from(socket), &key, &environment())
}

/// Serves clients until the process exits. Their commands run with `environment`.
pub(super) fn accept(
    listener: &TcpListener,
    key: &str,
    environment: &[(OsString, OsString)],
) -> Result<ExitCode> {
    loop {
        let (stream, _) = listener.accept().context("cannot accept connections")?;
        let key = key.to_owned();
        let environment = environment.to_vec();
        // An error closes only its own connection.
        thread::spawn(move || {
            if let Err(error) = handle_connection(stream, &key, &environment) {
                eprintln!("{AGENT_COMMAND}: {error:#}");
            }
        });
    }
}

fn handle_connection(stream: TcpStream, key: &str, environment: &[(OsString, OsString)]) -> Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    // Read byte by byte, because everything after the two lines belongs to the request.
    let client_key = read_line(&stream)?;
    let request = read_line(&stream)?;
    ensure!(client_key == key, "the client sent the wrong key");
    stream.set_read_timeout(None)?;
    match serde_json::from_str(&request).context("invalid request")? {
        Request::Control => relay(stream, UnixStream::connect(CONTROL_SOCKET)?),
        Request::Daemon => relay(stream, UnixStream::connect(SOCKET)?),
        Request::Docker => relay(stream, UnixStream::connect(DOCKER_SOCKET)?),
        Request::Run(command) => run(&stream, &command, environment),
        Request::Reach(address, millis) => {
            let reached = crate::lab::node::is_reachable(address, Duration::from_millis(millis));
            let response = match reached {
                Ok(true) => "yes".to_owned(),
                Ok(false) => "no".to_owned(),
                Err(error) => format!("{error:#}"),
            };
            Ok(writeln!(&stream, "{response}")?)
        }
    }
}

/// Reads a line without consuming anything after it.
pub(super) fn read_line(mut from: impl Read) -> Result<String> {
    let mut line = Vec::new();
    let mut byte = [0];
    loop {
        from.read_exact(&mut byte)?;
        if byte == *b"\n" {
            return Ok(String::from_utf8(line)?);
        }
        ensure!((line.len() as u64) < LINE_MAX, "line too long");
        line.push(byte[0]);
    }
}

fn run(stream: &TcpStream, args: &[String], environment: &[(OsString, OsString)]) -> Result<()> {
    let [program, arguments @ ..] = args else { bail!("the command is empty") };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(environment.iter().cloned())
        .current_dir("/root")
        .process_group(0);
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = match spawned {
        Ok(child) => child,
        Err(error) => {
            let message = format!("cannot run {program}: {error}\n");
            send(stream, ChunkKind::Error, message.as_bytes())?;
            let missing = error.kind() == std::io::ErrorKind::NotFound;
            send(stream, ChunkKind::Exit, &(if missing { 127_i32 } else { 126 }).to_be_bytes())?;
            stream.close(Shutdown::Write);
            forward_input(&mut stream.try_clone()?, None);
            return Ok(());
        }
    };
    let group = Pid::from_raw(child.id() as i32);
    let out = Arc::new(Mutex::new(stream.try_clone()?));
    let forwarders = [
        (ChunkKind::Output, child.stdout.take().map(OwnedFd::from)),
        (ChunkKind::Error, child.stderr.take().map(OwnedFd::from)),
    ]
    .map(|(kind, pipe)| {
        let out = out.clone();
        thread::spawn(move || pipe.into_iter().for_each(|pipe| forward_output(kind, pipe.into(), &out)))
    });
    let input = child.stdin.take();
    let mut from = stream.try_clone()?;
    let exited = Arc::new(Mutex::new(false));
    let has_exited = exited.clone();
    thread::spawn(move || {
        forward_input(&mut from, input);
        // The client has disconnected. The process group ID is still valid, because the command is not yet reaped.
        if !*has_exited.lock().unwrap_or_else(PoisonError::into_inner) {
            let _ = killpg(group, Signal::SIGKILL);
        }
    });
    while let Err(error) = waitid(Id::Pid(group), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {
        ensure!(error == Errno::EINTR, "cannot wait for a command: {error}");
    }
    *exited.lock().unwrap_or_else(PoisonError::into_inner) = true;
    let status = child.wait().context("cannot wait for a command")?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    let [output, error] = forwarders;
    for thread in [output, error] {
        wait_for_output(thread);
    }
    let mut out = out.lock().unwrap_or_else(PoisonError::into_inner);
    send(&mut *out, ChunkKind::Exit, &code.to_be_bytes())?;
    out.close(Shutdown::Write);
    Ok(())
}

/// Waits for the last output of a command. A background process of the command may hold the pipe open for
/// ever.
fn wait_for_output(thread: thread::JoinHandle<()>) {
    let (sender, finished) = std::sync::mpsc::channel();
    thread::spawn(move || {
        let _ = thread.join();
        let _ = sender.send(());
    });
    let _ = finished.recv_timeout(Duration::from_millis(500));
}

fn forward_output(kind: ChunkKind, mut pipe: std::fs::File, out: &Mutex<TcpStream>) {
    let mut chunk = vec![0; CHUNK_MAX];
    loop {
        match pipe.read(&mut chunk) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return,
            Ok(length) => {
                let mut out = out.lock().unwrap_or_else(PoisonError::into_inner);
                if send(&mut *out, kind, &chunk[..length]).is_err() {
                    return;
                }
            }
        }
    }
}

/// Reads until the client has closed the connection: closing it earlier, with unread bytes, would reset it and
/// might lose the last output.
fn forward_input(from: &mut TcpStream, mut input: Option<ChildStdin>) {
    while let Ok((kind, chunk)) = receive(&mut *from) {
        if kind != ChunkKind::Input || chunk.is_empty() {
            input = None;
        } else if let Some(pipe) = &mut input
            && pipe.write_all(&chunk).is_err()
        {
            input = None;
        }
    }
}

/// Connects to a VM's agent, and sends the key and the request.
pub(super) fn connect(address: Ipv4Addr, key: &str, request: &str, timeout: Duration) -> Result<TcpStream> {
    let to = SocketAddr::from((address, PORT));
    let deadline = Instant::now() + timeout;
    let mut stream = loop {
        let remaining = deadline.saturating_duration_since(Instant::now()).max(RETRY_DELAY);
        match TcpStream::connect_timeout(&to, remaining) {
            // The kernel reports this when the address has not responded for three seconds. A VM that has just
            // booted with a small CPU share may need longer.
            Err(error) if error.kind() == ErrorKind::HostUnreachable && Instant::now() < deadline => {
                thread::sleep(RETRY_DELAY);
            }
            connected => break connected?,
        }
    };
    stream.set_nodelay(true)?;
    write!(stream, "{key}\n{request}\n")?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_delimited_and_bounded() {
        let mut bytes = Vec::new();
        send(&mut bytes, ChunkKind::Output, b"text").unwrap();
        send(&mut bytes, ChunkKind::Exit, &7_i32.to_be_bytes()).unwrap();
        let mut from = bytes.as_slice();
        assert_eq!(receive(&mut from).unwrap(), (ChunkKind::Output, b"text".to_vec()));
        assert_eq!(receive(&mut from).unwrap(), (ChunkKind::Exit, vec![0, 0, 0, 7]));
        assert!(receive(&mut from).is_err(), "no chunks are left");
        assert!(receive(&[1, 0xff, 0xff, 0xff, 0xff, 0][..]).is_err(), "too long");
        assert!(receive(&[9, 0, 0, 0, 0][..]).is_err(), "no such kind");
    }

    #[test]
    fn reading_a_line_stops_at_the_newline() {
        let mut from = &b"key\nrest"[..];
        assert_eq!(read_line(&mut from).unwrap(), "key");
        assert_eq!(from, b"rest");
        assert!(read_line(&vec![b'x'; LINE_MAX as usize + 2][..]).is_err());
        assert!(read_line(&b"no end"[..]).is_err());
    }

    #[test]
    fn the_last_output_of_a_command_is_not_lost() {
        for (program, code) in [("/no/such/program", 127_i32), ("true", 0)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let request = serde_json::to_string(&Request::Run(vec![program.to_owned()])).unwrap();
            let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            write!(stream, "key\n{request}\n").unwrap();
            // More than the command will ever read, sent before it starts.
            for _ in 0..3 {
                send(&stream, ChunkKind::Input, b"something").unwrap();
            }
            let server =
                thread::spawn(move || handle_connection(listener.accept().unwrap().0, "key", &environment()));
            let exit_code = loop {
                let (kind, chunk) = receive(&stream).unwrap();
                if kind == ChunkKind::Exit {
                    break chunk;
                }
            };
            assert_eq!(exit_code, code.to_be_bytes(), "{program}");
            assert_eq!(stream.read(&mut [0]).unwrap(), 0, "{program}: expected EOF, not a reset");
            drop(stream);
            server.join().unwrap().unwrap();
        }
    }

    #[test]
    fn a_client_without_the_key_gets_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = thread::spawn(move || {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(b"guess\n{\"run\":[\"true\"]}\n").unwrap();
            let mut output = String::new();
            let _ = stream.read_to_string(&mut output);
            output
        });
        let (stream, _) = listener.accept().unwrap();
        assert!(handle_connection(stream, "key", &[]).is_err());
        assert_eq!(client.join().unwrap(), "");
    }
}
