//! The Unix sockets for clients on the host and in its containers.

use crate::Api;
use crate::connections::Connections;
use anyhow::{Context, Result, bail};
use futures_util::future::BoxFuture;
use rswarm_system::accept::next_connection;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::{UnixListener, UnixStream};

/// Serves the API on `socket`, backed by the daemon at `daemon`, until the future is dropped.
///
/// # Errors
/// If the socket cannot be created, or another process is listening on it.
pub async fn serve(socket: &Path, daemon: PathBuf) -> Result<()> {
    let listener = listen(socket).await?;
    let _file = SocketFile { path: socket.to_owned(), identity: file_identity(socket) };
    accept(listener, Api::for_host(&daemon)).await
}

/// Removes the socket file on drop, unless another process has replaced it.
struct SocketFile {
    path: PathBuf,
    identity: Option<(u64, u64)>,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if self.identity.is_some() && file_identity(&self.path) == self.identity {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// The device and inode numbers of a file.
fn file_identity(path: &Path) -> Option<(u64, u64)> {
    std::fs::symlink_metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Serves the API to a container until the future is dropped. `connect` connects to the daemon, which derives the
/// container's permissions from the connection.
///
/// # Errors
/// If the socket cannot be used.
pub async fn serve_container(
    task: String,
    listener: std::os::unix::net::UnixListener,
    connect: impl Fn() -> io::Result<UnixStream> + Send + 'static,
) -> Result<()> {
    listener.set_nonblocking(true).context("cannot use the container's socket")?;
    let listener = UnixListener::from_std(listener).context("cannot use the container's socket")?;
    accept(listener, Api::for_container(task, rswarm_client::Connection::with_connector(Box::new(connect))))
        .await
}

/// Serves all connections. Dropping the future closes them.
///
/// The future is boxed because an `async fn` is recompiled by the crate that awaits it, along with everything it calls:
/// here, the whole API.
fn accept(listener: UnixListener, api: Api) -> BoxFuture<'static, Result<()>> {
    Box::pin(accept_all(listener, api))
}

async fn accept_all(listener: UnixListener, api: Api) -> Result<()> {
    let mut connections = Connections::new(api);
    loop {
        let permit = connections.acquire_permit().await?;
        let (stream, _) = next_connection("the Docker API socket", || listener.accept()).await;
        connections.serve_connection(permit, None, std::future::ready(Some(stream)));
    }
}

async fn listen(socket: &Path) -> Result<UnixListener> {
    if let Some(directory) = socket.parent() {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    // Never replace a socket that is in use: the run directory may be `/run`, where Docker itself has a socket of this
    // name.
    if UnixStream::connect(socket).await.is_ok() {
        bail!("another process is already listening on {}", socket.display());
    }
    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot replace {}", socket.display()));
        }
        _ => {}
    }
    let listener =
        UnixListener::bind(socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o660))
        .with_context(|| format!("cannot set the mode of {}", socket.display()))?;
    Ok(listener)
}
