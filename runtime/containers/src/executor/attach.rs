//! Reads a container's own output streams, and writes to its standard input.

use std::io;
use std::os::fd::OwnedFd;

use rswarm_shim::protocol::{ExitRecord, Reply, Request};

use super::shim::ShimClient;
use super::{Error, Executor, Result};

/// A connection to the streams of a running container. Dropping it disconnects, and does not affect the
/// container.
pub struct AttachHandle {
    client: ShimClient,
    container: String,
    input: Option<OwnedFd>,
}

/// Why an attach session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachEnd {
    /// The container has exited.
    Exited(ExitRecord),
    /// The client read too slowly.
    Lagging,
}

impl Executor {
    /// Forwards a running container's future output to `sinks`, which are pipes for stdout and stderr. A container
    /// with a terminal writes only to the first.
    pub async fn attach(&self, id: &str, sinks: Vec<OwnedFd>) -> Result<AttachHandle> {
        let entry = self.running_entry(id)?;
        let failed = |error: io::Error| Error::Shim { id: id.into(), message: error.to_string() };
        let mut client = ShimClient::connect(&entry.run_directory).await.map_err(failed)?;
        client.send_with_fds(&Request::Attach, &sinks).await.map_err(failed)?;
        drop(sinks);
        match client.receive().await.map_err(failed)? {
            Reply::Attached => {
                let input = client.take_descriptor();
                Ok(AttachHandle { client, container: id.into(), input })
            }
            Reply::Failed { message, .. } => Err(Error::Shim { id: id.into(), message }),
            other => Err(entry.unexpected_reply_error(&other)),
        }
    }

    /// Closes a running container's standard input. The container reads EOF once no other process holds it open.
    pub async fn close_stdin(&self, id: &str) -> Result<()> {
        self.running_entry(id)?.call(&Request::CloseStdin).await.map(drop)
    }
}

impl AttachHandle {
    /// Our end of the container's standard input or terminal, if it has one.
    pub fn take_input(&mut self) -> Option<OwnedFd> {
        self.input.take()
    }

    /// Waits until the container exits, or this client is disconnected for reading too slowly.
    pub async fn wait(&mut self) -> Result<AttachEnd> {
        let failed = |message: String| Error::Shim { id: self.container.clone(), message };
        match self.client.receive().await {
            Ok(Reply::Exited(exit)) => Ok(AttachEnd::Exited(exit)),
            Ok(Reply::Lagging) => Ok(AttachEnd::Lagging),
            Ok(other) => Err(failed(format!("unexpected reply {other:?}"))),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}
