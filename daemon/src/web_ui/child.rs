//! The web UI's process. It has no privileges, files, network or keys: only a socket to its daemon, on which it receives
//! HTTP connections and opens API connections.

use anyhow::{Context as _, Result};
use futures_util::future::BoxFuture;
use rswarm_base::gateway::sandbox::enter_cgroup;
use rswarm_base::handover;
use rswarm_base::sandbox::{STREAM_PAIR, allow, apply_seccomp_with, argument_equals, isolate_process};
use serde_json::json;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::ExitCode;
use std::sync::Arc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

pub(super) const COMMAND: &str = "serve-ui";
/// The first message that the web UI process sends, once it is sandboxed. Any other first message describes a startup
/// error.
pub(super) const READY: &str = "ready";
/// The UID and GID of the process, which belong to no account.
const UI_UID: u32 = 64_933;
/// File lookup system calls, allowed because code shared with the CLI looks for optional files. The sandbox's root
/// directory is empty, so it finds none.
const LOOKUP_SYSCALLS: &str =
    "getcwd geteuid getuid lstat newfstatat open openat readlink readlinkat stat statx uname";
const THREADS: usize = 2;
/// The stack size of the worker threads. They run CLI commands, which need as much stack as a main thread.
const STACK_BYTES: usize = 8 << 20;

type ConnectToApi = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;
type ServeConnection = Box<dyn Fn(UnixStream) -> BoxFuture<'static, ()>>;

/// Runs the web UI's process, if this process was started for that purpose. The web UI's crate supplies the server.
pub fn dispatch(server: fn(ConnectToApi) -> ServeConnection) -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|first| first == COMMAND)?;
    // Join the gateway's cgroup and share its memory limit. This process has the higher OOM score, so it is killed
    // first.
    let _ = enter_cgroup(&std::env::args().nth(2)?);
    let Err(error) = serve_confined(server) else { return Some(ExitCode::SUCCESS) };
    let _ = handover::send(io::stdin().as_fd(), format!("{error:#}").as_bytes(), &[]);
    Some(ExitCode::FAILURE)
}

fn serve_confined(server: fn(ConnectToApi) -> ServeConnection) -> Result<()> {
    isolate_process(UI_UID, &[], || Ok(())).context("cannot drop privileges")?;
    apply_seccomp_with(
        vec![allow(LOOKUP_SYSCALLS, json!([])), allow("socketpair", argument_equals(1, STREAM_PAIR))],
        true,
    )?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()?;
    let served = runtime.block_on(async {
        let control = Arc::new(ControlSocket::new(io::stdin().as_fd().try_clone_to_owned()?)?);
        handover::send(control.0.as_fd(), READY.as_bytes(), &[])?;
        let daemon = control.clone();
        let serve = server(Arc::new(move || send_new_socket(daemon.0.get_ref())));
        while let (_, Some(stream)) = control.receive_socket().await? {
            tokio::spawn(serve(stream));
        }
        Ok(())
    });
    // Do not wait for running commands: they cannot finish now that the daemon is gone.
    runtime.shutdown_background();
    served
}

/// One end of the Unix socket over which the daemon and the web UI process pass connections to each other.
pub(super) struct ControlSocket(AsyncFd<OwnedFd>);

impl ControlSocket {
    pub(super) fn new(socket: OwnedFd) -> io::Result<Self> {
        // SAFETY: the `AsyncFd` owns the descriptor, which nothing else closes or replaces.
        Ok(Self(unsafe { AsyncFd::register(socket) }?))
    }

    /// Creates a socket pair, passes one end to the peer process, and returns the other end.
    pub(super) async fn open_when_writable(&self) -> io::Result<UnixStream> {
        self.0.async_io(Interest::WRITABLE, send_new_socket).await
    }

    /// Receives the next message and the socket attached to it, if any. The socket is also `None` once the peer process
    /// has exited.
    pub(super) async fn receive_socket(&self) -> io::Result<(String, Option<UnixStream>)> {
        let (text, mut sockets) =
            self.0.async_io(Interest::READABLE, |it| handover::receive_with_fds(it.as_fd())).await?;
        let Some(socket) = sockets.pop().map(std::os::unix::net::UnixStream::from) else {
            return Ok((text, None));
        };
        socket.set_nonblocking(true)?;
        Ok((text, Some(UnixStream::from_std(socket)?)))
    }
}

fn send_new_socket(control: &OwnedFd) -> io::Result<UnixStream> {
    let (local_end, remote_end) = UnixStream::pair()?;
    handover::send(control.as_fd(), b"connection", &[remote_end.as_fd()])?;
    Ok(local_end)
}
