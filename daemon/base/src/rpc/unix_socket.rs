//! The daemon's Unix sockets. File permissions decide who may connect, and all clients of a socket have the same role.

use super::connection::{Connector, Peer};
use crate::{background, unix_accounts};
use anyhow::{Context, Result};
use rswarm_control::model::{ALL_NAMESPACES, Grant, Identity, IdentityKind};
use rswarm_system::accept::next_connection;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use tokio::net::{UnixListener, UnixSocket};
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

/// The listen backlog. The kernel caps it at `somaxconn`.
const BACKLOG: u32 = 4096;

/// Listens on a socket with mode 0660 until `stop` is canceled, and gives its clients `grant`. A stale socket file is
/// replaced; it is an error if another daemon is listening on it.
pub async fn serve(
    path: &Path,
    group: Option<String>,
    grant: Grant,
    connector: Connector,
    stop: CancellationToken,
) -> Result<()> {
    let path = path.to_owned();
    let group = match group {
        Some(name) => Some(unix_accounts::group_id(&name).await?),
        None => None,
    };
    let listener = background::spawn_blocking(move || bind_socket_file(&path, group)).await??;
    background::spawn(stop.run_until_cancelled_owned(accept_clients(listener, grant, connector)));
    Ok(())
}

fn bind_socket_file(path: &Path, group: Option<u32>) -> Result<UnixListener> {
    let name = path.display();
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        let setting = if group.is_some() { "group-socket.path" } else { "--socket" };
        anyhow::bail!(
            "another daemon is listening on {name}: stop it, or start this one with a different {setting}"
        );
    }
    if let Ok(existing) = fs::symlink_metadata(path) {
        anyhow::ensure!(
            group.is_none() || existing.file_type().is_socket(),
            "{name} exists and is not a socket"
        );
        fs::remove_file(path).with_context(|| format!("cannot replace {name}"))?;
    }
    let socket = UnixSocket::new_stream().and_then(|socket| socket.bind(path).map(|()| socket));
    let socket = socket.with_context(|| format!("cannot listen on {name}"))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))
        .with_context(|| format!("cannot set the mode of {name}"))?;
    if group.is_some() {
        std::os::unix::fs::lchown(path, None, group)
            .with_context(|| format!("cannot set the group of {name}"))?;
    }
    // Listen last, so that nobody can connect before the socket file has its final mode and group.
    socket.listen(BACKLOG).with_context(|| format!("cannot listen on {name}"))
}

async fn accept_clients(listener: UnixListener, grant: Grant, connector: Connector) {
    let identity = |user: &str| socket_identity(user, &grant, &connector);
    let mut names: BTreeMap<u32, Arc<OnceCell<String>>> = BTreeMap::new();
    loop {
        let (stream, _) = next_connection("the Unix socket", || listener.accept()).await;
        let peer = match stream.peer_cred() {
            Ok(client) if client.pid() == i32::try_from(std::process::id()).ok() => {
                Peer::OwnProcess(identity(""))
            }
            Ok(client) => {
                let name = names.entry(client.uid()).or_default();
                let Some(name) = name.get() else {
                    // A slow directory server must not hold up the clients of other users.
                    let name = name.clone();
                    let grant = grant.clone();
                    let connector = connector.clone();
                    background::spawn(async move {
                        let name = name.get_or_init(|| unix_accounts::user_name(client.uid())).await;
                        let peer = Peer::Client(socket_identity(name, &grant, &connector));
                        connector.accept(stream, peer).await;
                    });
                    continue;
                };
                Peer::Client(identity(name))
            }
            Err(_) => Peer::Client(identity("")),
        };
        connector.accept(stream, peer).await;
    }
}

fn socket_identity(user: &str, grant: &Grant, connector: &Connector) -> Arc<Identity> {
    let home_namespace = if grant.namespace == ALL_NAMESPACES { "" } else { &grant.namespace };
    Arc::new(Identity {
        grants: vec![grant.clone()],
        home_namespace: home_namespace.to_owned(),
        address: connector.hostname().to_owned(),
        ..Identity::new(IdentityKind::Socket, user)
    })
}
