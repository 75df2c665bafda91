//! The daemon's side of a shim: starts shims from a sealed copy of their binary, and talks to them on their
//! sockets.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rswarm_shim::protocol::{LINE_MAX, LOCK_FILE, Reply, Request, SHIM_LOG_FILE, SOCKET_FILE, StartOutcome};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{FlockOperation, MemfdFlags, SealFlags};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

static SHIM_BINARY: &[u8] = include_bytes!(env!("RSWARM_SHIM"));

/// How long a container may take to start. Only a broken file system takes this long.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of attempts to create a sealed copy. Sealing fails while the kernel holds one of the file's pages, for
/// example during memory compaction.
const SEAL_ATTEMPTS: usize = 10;

/// The shim binary in a sealed memfd. All shims share it, and none of them can modify it.
pub(super) struct ShimBinary(OwnedFd);

impl ShimBinary {
    pub(super) fn create_sealed() -> io::Result<Self> {
        let sealed = (1..SEAL_ATTEMPTS).find_map(|_| match Self::copy_to_sealed_memfd() {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => None,
            sealed => Some(sealed),
        });
        sealed.unwrap_or_else(Self::copy_to_sealed_memfd)
    }

    fn copy_to_sealed_memfd() -> io::Result<Self> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        // Retry without `MFD_EXEC` for kernels before 6.3, which lack the flag and make every memfd executable.
        let memory = rustix::fs::memfd_create("rswarm-shim", flags | MemfdFlags::EXEC)
            .or_else(|_| rustix::fs::memfd_create("rswarm-shim", flags))?;
        let mut rest = SHIM_BINARY;
        while !rest.is_empty() {
            let written = rustix::io::write(&memory, rest)?;
            rest = &rest[written..];
        }
        rustix::fs::fcntl_add_seals(
            &memory,
            SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE,
        )?;
        Ok(Self(memory))
    }

    /// Starts a shim, and waits until its container runs or has failed to start.
    pub(super) fn launch(&self, directory: &Path, run_directory: &Path) -> io::Result<StartOutcome> {
        let Some(lock) = try_lock(run_directory)? else {
            return Err(io::Error::other("a shim is already running for this container"));
        };
        let shim_log = OpenOptions::new().create(true).append(true).open(directory.join(SHIM_LOG_FILE))?;
        let mut command = Command::new(format!("/proc/self/fd/{}", self.0.as_raw_fd()));
        // Do not set a working directory, or `Command` would use `fork` instead of `posix_spawn`.
        command.arg(directory).arg(run_directory).env_clear();
        // The lock is passed as standard input, so it is held exactly as long as the shim lives.
        command.stdin(Stdio::from(lock)).stdout(Stdio::piped()).stderr(Stdio::from(shim_log));
        let mut child = command.spawn()?;
        let mut stdout =
            child.stdout.take().ok_or_else(|| io::Error::other("the shim has no stdout pipe"))?;
        // The process that was started only forks the shim and exits, so this does not wait for the
        // container.
        child.wait()?;
        let line = read_line(&mut stdout, Instant::now() + START_TIMEOUT)?;
        serde_json::from_slice(&line).map_err(|_| {
            let shim_log = fs::read_to_string(directory.join(SHIM_LOG_FILE)).unwrap_or_default();
            io::Error::other(format!("the shim exited without reporting a status {}", shim_log.trim()))
        })
    }
}

/// Reads up to a newline or EOF.
fn read_line(pipe: &mut (impl Read + AsFd), deadline: Instant) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut buffer = [0; 4096];
    while !line.ends_with(b"\n") && line.len() <= LINE_MAX {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout = Timespec::try_from(remaining).map_err(io::Error::other)?;
        let mut watched = [PollFd::new(&*pipe, PollFlags::IN)];
        if rustix::event::poll(&mut watched, Some(&timeout))? == 0 {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the container did not start in time"));
        }
        match pipe.read(&mut buffer)? {
            0 => break,
            count => line.extend_from_slice(&buffer[..count]),
        }
    }
    Ok(line)
}

/// Tries to take the lock that a running shim holds. Returns `None` if the shim is alive.
pub(super) fn try_lock(run_directory: &Path) -> io::Result<Option<File>> {
    let path = run_directory.join(LOCK_FILE);
    let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(path)?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(error) if error == rustix::io::Errno::WOULDBLOCK => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) struct ShimClient {
    stream: UnixStream,
    /// Bytes that have arrived, but are not a complete line yet.
    partial_line: Vec<u8>,
    received_fd: Option<OwnedFd>,
}

impl ShimClient {
    pub(super) async fn connect(run_directory: &Path) -> io::Result<Self> {
        // Connect through `/proc/self/fd`, because the real path may be too long for a Unix socket address.
        let directory = File::open(run_directory)?;
        let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", directory.as_raw_fd());
        let stream = UnixStream::connect(path).await?;
        Ok(Self { stream, partial_line: Vec::new(), received_fd: None })
    }

    pub(super) async fn send(&mut self, request: &Request) -> io::Result<()> {
        let line = encode(request)?;
        self.stream.write_all(&line).await
    }

    /// Sends a request together with descriptors, at most three.
    pub(super) async fn send_with_fds(&mut self, request: &Request, fds: &[OwnedFd]) -> io::Result<()> {
        use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
        let line = encode(request)?;
        let borrowed: Vec<_> = fds.iter().map(AsFd::as_fd).collect();
        let stream = &self.stream;
        let sent = stream
            .async_io(tokio::io::Interest::WRITABLE, || {
                let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                if !borrowed.is_empty() {
                    control.push(SendAncillaryMessage::ScmRights(&borrowed));
                }
                let parts = [io::IoSlice::new(&line)];
                Ok(sendmsg(stream, &parts, &mut control, SendFlags::NOSIGNAL)?)
            })
            .await?;
        self.stream.write_all(&line[sent..]).await
    }

    /// Receives the next reply. This is cancel safe: no bytes are lost if the future is dropped.
    pub(super) async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(end) = self.partial_line.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.partial_line.drain(..=end).collect();
                return serde_json::from_slice(&line).map_err(io::Error::other);
            }
            if self.partial_line.len() > LINE_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the shim's reply is too long"));
            }
            let mut buffer = [0; 4096];
            let stream = &self.stream;
            let read = || receive(stream.as_fd(), &mut buffer);
            let (count, descriptor) = stream.async_io(tokio::io::Interest::READABLE, read).await?;
            if count == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the shim has closed the connection",
                ));
            }
            self.partial_line.extend_from_slice(&buffer[..count]);
            self.received_fd = descriptor.or(self.received_fd.take());
        }
    }

    /// The descriptor that came with the last reply, if there was one.
    pub(super) fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.received_fd.take()
    }

    pub(super) async fn call(&mut self, request: &Request) -> io::Result<Reply> {
        self.send(request).await?;
        self.receive().await
    }
}

/// Reads bytes, and the descriptor that came with them.
fn receive(stream: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let count = recvmsg(stream, &mut [io::IoSliceMut::new(buffer)], &mut control, flags)?.bytes;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((count, descriptor))
}

fn encode(request: &Request) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    if line.len() > LINE_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the request is longer than 64 KiB"));
    }
    Ok(line)
}
