//! Hands listening sockets from a stopping daemon to the next one, so that no connection is refused in between. A
//! separate process holds them, for [`HOLD_TIMEOUT`] at most.

use anyhow::{Context, Result};
use rswarm_control::model::SecretString;
use rswarm_netoverlay::Sockets;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    sockopt::socket_peercred,
};
use std::ffi::OsStr;
use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How long the sockets are held for the next daemon.
const HOLD_TIMEOUT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };
/// The subcommand that makes this binary run as the process that holds the sockets between daemons.
const HOLD_COMMAND: &str = "hold-sockets";
/// The Unix socket in the run directory on which the next daemon requests the listening sockets.
const HANDOVER_SOCKET: &str = "next.sock";
/// The number of file descriptors per message; the kernel allows 253.
const FDS_PER_MESSAGE: usize = 250;
/// The maximum size of the list of socket names, in bytes.
const SOCKET_NAMES_BYTES_MAX: usize = 64 << 10;

/// The name of the pipe that holds the unlock key.
const UNLOCK_KEY: &str = "unlock-key";

/// Sockets that were received from the previous daemon together with the unlock key, kept here until the agent starts.
static EARLY_SOCKETS: Mutex<Option<Sockets>> = Mutex::new(None);

/// Adds the unlock key to the descriptors to hand over. It is passed in a pipe, so that it stays in kernel memory.
pub fn add_unlock_key(sockets: &mut Sockets, key: &SecretString) -> io::Result<()> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(key.0.as_bytes())?;
    sockets.insert(UNLOCK_KEY.into(), reader.into());
    Ok(())
}

/// Receives the unlock key from the previous daemon. The sockets are kept for the next call of [`receive`].
pub fn receive_unlock_key(run_dir: &Path) -> Option<SecretString> {
    let mut sockets = receive(run_dir);
    let mut bytes = [0; 256];
    let length = rustix::io::read(sockets.remove(UNLOCK_KEY)?, &mut bytes).ok()?;
    *EARLY_SOCKETS.lock().unwrap_or_else(PoisonError::into_inner) = Some(sockets);
    String::from_utf8(bytes[..length].to_vec()).ok().map(SecretString)
}

/// Takes the sockets that [`receive_unlock_key`] has kept.
pub fn take_early_sockets() -> Option<Sockets> {
    EARLY_SOCKETS.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// Hands the sockets over to the next daemon with the same run directory. Returns the PID of the holder process.
pub fn hand_over(run_dir: &Path, sockets: Sockets) -> Result<Option<u32>> {
    if sockets.is_empty() {
        return Ok(None);
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    // Queued messages and their descriptors stay alive as long as any process holds the receiving end.
    let (sender, receiver) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    let sockets: Vec<(String, OwnedFd)> = sockets.into_iter().collect();
    for batch in sockets.chunks(FDS_PER_MESSAGE) {
        let names: Vec<&str> = batch.iter().map(|(name, _)| name.as_str()).collect();
        let descriptors: Vec<BorrowedFd<'_>> = batch.iter().map(|(_, socket)| socket.as_fd()).collect();
        send(sender.as_fd(), names.join("\n").as_bytes(), &descriptors)
            .context("too many sockets to hand over")?;
    }
    let socket_path = run_dir.join(HANDOVER_SOCKET);
    let _ = std::fs::remove_file(&socket_path);
    let listener = UnixListener::bind(&socket_path)
        .with_context(|| format!("cannot listen on {}", socket_path.display()))?;
    let mut holder = Command::new("/proc/self/exe");
    holder.arg0("rswarm").arg(HOLD_COMMAND).arg(&socket_path).current_dir("/").env_clear();
    holder.stdin(receiver).stdout(OwnedFd::from(listener)).stderr(Stdio::null());
    holder.spawn().map(|child| Some(child.id())).context("cannot start the socket holder process")
}

/// Receives the sockets from the previous daemon with this run directory, if it stopped only a moment ago.
pub fn receive(run_dir: &Path) -> Sockets {
    if let Some(sockets) = take_early_sockets() {
        return sockets;
    }
    let socket_path = run_dir.join(HANDOVER_SOCKET);
    let Ok(stream) = UnixStream::connect(&socket_path) else { return Sockets::new() };
    let received = receive_sockets(stream);
    received
        .inspect_err(|error| tracing::warn!(%error, "cannot take over the previous daemon's sockets"))
        .unwrap_or_default()
}

fn receive_sockets(stream: UnixStream) -> io::Result<Sockets> {
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let (_, receiver) = receive_with_fds(stream.as_fd())?;
    let receiver = receiver.into_iter().next().ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut sockets = Sockets::new();
    loop {
        let (names, descriptors) = receive_with_fds(receiver.as_fd())?;
        if descriptors.is_empty() {
            return Ok(sockets);
        }
        sockets.extend(names.split('\n').map(str::to_owned).zip(descriptors));
    }
}

/// Runs the socket holder if this process was started with its subcommand, and returns `None` otherwise.
pub fn dispatch() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let socket_path =
        arguments.next().filter(|first| first == OsStr::new(HOLD_COMMAND)).and_then(|_| arguments.next())?;
    // Nobody reads this process's output, so an error is only an exit code.
    Some(if hold_sockets(Path::new(&socket_path)).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Waits for the next daemon, and sends it this process's standard input: the socket pair end that holds the sockets.
fn hold_sockets(socket_path: &Path) -> io::Result<()> {
    let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    let ready_count = rustix::event::poll(&mut [PollFd::new(&listener, PollFlags::IN)], Some(&HOLD_TIMEOUT))?;
    std::fs::remove_file(socket_path)?;
    if ready_count > 0 {
        let (next, _) = listener.accept()?;
        // The receiver takes over our listeners, so it must run as the same user.
        if socket_peercred(&next)?.uid != rustix::process::getuid() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        send(next.as_fd(), b".", &[io::stdin().as_fd()])?;
    }
    Ok(())
}

/// Sends a message with descriptors.
pub fn send(to: BorrowedFd<'_>, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FDS_PER_MESSAGE))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(descriptors));
    sendmsg(to, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives a message with its file descriptors. Returns no descriptors at the end of the stream.
pub fn receive_with_fds(from: BorrowedFd<'_>) -> io::Result<(String, Vec<OwnedFd>)> {
    let mut bytes = vec![0; SOCKET_NAMES_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FDS_PER_MESSAGE))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC;
    let length = recvmsg(from, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags)?.bytes;
    bytes.truncate(length);
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(fds) = message {
            descriptors.extend(fds);
        }
    }
    Ok((String::from_utf8(bytes).map_err(io::Error::other)?, descriptors))
}
