//! Runs exec processes in a running container.

use std::io;
use std::os::fd::OwnedFd;

use rswarm_shim::protocol::{ExecOptions, Reply, Request};

use super::shim::ShimClient;
use super::{Error, Executor, Result};

/// How an exec process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecExit {
    /// The exit code, as for a container.
    pub code: i32,
    /// The process was killed because it timed out.
    pub timed_out: bool,
}

/// A running exec process. Dropping the handle leaves the process running, unless [`ExecOptions::contained`] was set.
pub struct ExecHandle {
    client: ShimClient,
    container: String,
    pid: i32,
    pty_master: Option<OwnedFd>,
}

impl Executor {
    /// Runs a command in a running container, and waits for it to exit.
    pub async fn exec(&self, id: &str, exec: ExecOptions, stdio: [OwnedFd; 3]) -> Result<ExecExit> {
        self.start_exec(id, exec, stdio.into()).await?.wait().await
    }

    /// Starts a command in a running container, with `stdio` as its standard input, output and error. Missing streams
    /// default to `/dev/null`. A process with a terminal uses the terminal for all three.
    pub async fn start_exec(&self, id: &str, exec: ExecOptions, stdio: Vec<OwnedFd>) -> Result<ExecHandle> {
        let entry = self.running_entry(id)?;
        let failed = |error: io::Error| Error::Shim { id: id.into(), message: error.to_string() };
        let mut client = ShimClient::connect(&entry.run_directory).await.map_err(failed)?;
        client.send_with_fds(&Request::Exec(exec), &stdio).await.map_err(failed)?;
        drop(stdio);
        match client.receive().await.map_err(failed)? {
            Reply::Spawned { pid } => {
                let terminal = client.take_descriptor();
                Ok(ExecHandle { client, container: id.into(), pid, pty_master: terminal })
            }
            Reply::Failed { code, message } => Err(Error::Start { code, message }),
            other => Err(entry.unexpected_reply_error(&other)),
        }
    }

    /// Signals an exec process. Succeeds if it has already exited.
    pub async fn signal(&self, id: &str, pid: i32, signal: i32) -> Result<()> {
        self.running_entry(id)?.call(&Request::KillExec { pid, signal }).await.map(drop)
    }
}

impl ExecHandle {
    /// The PID on the host.
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Takes the process's PTY master, if it has one. Closing it hangs up the terminal.
    pub fn take_terminal(&mut self) -> Option<OwnedFd> {
        self.pty_master.take()
    }

    /// Waits for the process to exit.
    pub async fn wait(&mut self) -> Result<ExecExit> {
        let failed = |message: String| Error::Shim { id: self.container.clone(), message };
        match self.client.receive().await {
            Ok(Reply::ExecExited { code, timed_out }) => Ok(ExecExit { code, timed_out }),
            Ok(other) => Err(failed(format!("unexpected reply {other:?}"))),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}
