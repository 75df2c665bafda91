//! The daemon's Unix sockets. File permissions decide who may connect, and all clients of a socket have the same role.

use super::connection::{Connector, Peer};
use crate::background;
use anyhow::{Context, Result};
use nix::unistd::{Group, Uid, User};
use rswarm_control::model::{ALL_NAMESPACES, Grant, Identity, IdentityKind};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixSocket};
use tokio_util::sync::CancellationToken;

/// The listen backlog. The kernel caps it at `somaxconn`.
const BACKLOG: u32 = 4096;
/// The timeout for looking up a Unix user's name. On timeout, the numeric UID is used instead.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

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
    let listener = background::spawn_blocking(move || bind_socket_file(&path, group.as_deref())).await??;
    background::spawn(stop.run_until_cancelled_owned(accept_clients(listener, grant, connector)));
    Ok(())
}

fn bind_socket_file(path: &Path, group: Option<&str>) -> Result<UnixListener> {
    let name = path.display();
    let group = group.map(group_id).transpose()?;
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

fn group_id(group: &str) -> Result<u32> {
    let id = group.parse().ok().or_else(|| Some(Group::from_name(group).ok()??.gid.as_raw()));
    id.with_context(|| format!("this machine has no group `{group}`: create it, or use a numeric group ID"))
}

async fn accept_clients(listener: UnixListener, grant: Grant, connector: Connector) {
    let home_namespace = if grant.namespace == ALL_NAMESPACES { "" } else { &grant.namespace };
    let identity = |user: &str| {
        Arc::new(Identity {
            grants: vec![grant.clone()],
            home_namespace: home_namespace.to_owned(),
            address: connector.hostname().to_owned(),
            ..Identity::new(IdentityKind::Socket, user)
        })
    };
    let mut names: BTreeMap<u32, String> = BTreeMap::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept on the unix socket");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let peer = match stream.peer_cred() {
            Ok(client) if client.pid() == i32::try_from(std::process::id()).ok() => {
                Peer::OwnProcess(identity(""))
            }
            Ok(client) => {
                let name = names.entry(client.uid()).or_default();
                if name.is_empty() {
                    *name = unix_user_name(client.uid()).await.unwrap_or_else(|| client.uid().to_string());
                }
                Peer::Client(identity(name))
            }
            Err(_) => Peer::Client(identity("")),
        };
        connector.accept(stream, peer).await;
    }
}

async fn unix_user_name(uid: u32) -> Option<String> {
    let lookup = background::spawn_blocking(move || User::from_uid(Uid::from_raw(uid)).ok().flatten());
    Some(tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()??.name)
}
