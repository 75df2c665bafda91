//! Per-container Docker API sockets. Each container that mounts the Docker socket gets its own, which identifies the
//! caller. The API is deliberately implemented elsewhere: each socket is handed to the API server, along with a way to
//! connect to the daemon with the container's permissions.

use crate::rpc::Connector;
use crate::rpc::access::Peer;
use anyhow::{Context, Result};
use rswarm_containers::executor::{Container, Executor, State};
use rswarm_control::model::{ApiSocket, ContainerSpec, Identity, Mount, RuntimeOptions};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The container label that holds the kind of socket. Also the prefix of the labels that hold its mount paths.
const LABEL: &str = "rswarm.api";
/// The container label that lists the namespaces in which the API socket's role applies.
const NAMESPACES_LABEL: &str = "rswarm.socket-namespaces";

/// A newly opened Docker API socket inside a container, for the API server to serve.
pub struct TaskSocket {
    /// The ID of the container's task.
    pub task: String,
    /// Accepts connections from the container's processes.
    pub listener: UnixListener,
    /// Connects to the daemon with the container's permissions.
    pub access: TaskAccess,
    /// Canceled when the container has exited.
    pub ended: CancellationToken,
}

/// Connects to the daemon with the permissions of one container.
#[derive(Clone)]
pub struct TaskAccess {
    peer: Peer,
    connector: Connector,
}

impl TaskAccess {
    /// Opens a connection to the daemon.
    ///
    /// # Errors
    /// If the daemon is stopping, or has too many connections to accept.
    pub fn connect(&self) -> io::Result<UnixStream> {
        self.connector.connect_as(self.peer.clone())
    }
}

/// Tracks the Docker API sockets of all containers on this machine.
pub struct TaskSockets {
    new_sockets: mpsc::Sender<TaskSocket>,
    connector: Connector,
    /// The open sockets, by container ID.
    open: Mutex<BTreeMap<String, CancellationToken>>,
}

impl TaskSockets {
    /// Creates an empty set of sockets. Each socket opened later is sent to the Docker API server through `offered`.
    pub fn new(offered: mpsc::Sender<TaskSocket>, connector: Connector) -> Self {
        Self { new_sockets: offered, connector, open: Mutex::default() }
    }

    /// Returns the connector that opens connections to this daemon's API.
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Listens on a container's socket, if it has one. Does nothing if the socket is already open.
    pub async fn open(&self, executor: &Executor, container: &Container) -> Result<()> {
        let id = &container.id;
        let (Some(task), Some(identity)) = (id.parse().ok(), socket_identity(container)) else {
            return Ok(());
        };
        if self.sockets().contains_key(id) {
            return Ok(());
        }
        let paths = container.labels.iter().filter(|(key, _)| key.starts_with(LABEL) && *key != LABEL);
        let paths = paths.map(|(_, path)| path.clone()).collect();
        let listener = executor.listen(id, paths).await?;
        let permit =
            self.new_sockets.reserve().await.context("the Docker API server is not running on this node")?;
        let identity = Arc::new(Identity { address: self.connector.hostname().to_owned(), ..identity });
        let access =
            TaskAccess { peer: Peer::Container { task, identity }, connector: self.connector.clone() };
        let ended = CancellationToken::new();
        self.sockets().insert(id.clone(), ended.clone());
        permit.send(TaskSocket { task: id.clone(), listener, access, ended });
        // Close the socket if the container has already exited, because the exit may have been handled before the
        // socket was registered.
        if !executor.inspect(id).is_ok_and(|now| !matches!(now.state, State::Exited(_))) {
            self.close(id);
        }
        Ok(())
    }

    /// Closes a container's socket and its connections, if it has any.
    pub fn close(&self, container: &str) {
        if let Some(token) = self.sockets().remove(container) {
            token.cancel();
        }
    }

    fn sockets(&self) -> MutexGuard<'_, BTreeMap<String, CancellationToken>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The identity of the clients of a container's socket, from its [`labels`].
fn socket_identity(container: &Container) -> Option<Identity> {
    let namespaces = container.labels.get(NAMESPACES_LABEL).into_iter().flat_map(|list| list.split(','));
    let options = RuntimeOptions {
        api: ApiSocket::from_name(container.labels.get(LABEL)?)?,
        api_namespaces: namespaces.map(str::to_owned).collect(),
        ..RuntimeOptions::default()
    };
    options.socket_identity(container.labels.get("rswarm.service")?)
}

/// Whether this is a mount of the Docker socket that is replaced by the container's own API socket.
pub fn is_replaced_by_socket(spec: &ContainerSpec, mount: &Mount) -> bool {
    spec.replaces_socket_mount(mount)
}

/// The paths at which a container finds its own socket.
pub fn socket_paths(spec: &ContainerSpec) -> Vec<String> {
    let replaced = spec.mounts.iter().filter(|mount| is_replaced_by_socket(spec, mount));
    replaced.map(|mount| mount.target().to_owned()).collect()
}

/// The labels from which a restarted daemon restores a container's socket.
pub fn labels(spec: &ContainerSpec) -> Vec<(String, String)> {
    let paths = socket_paths(spec).into_iter().enumerate();
    let mut labels: Vec<_> = paths.map(|(order, path)| (format!("{LABEL}.{order:03}"), path)).collect();
    if !labels.is_empty() {
        labels.push((LABEL.to_owned(), spec.options.api.name().to_owned()));
        let namespaces = &spec.options.api_namespaces;
        labels.extend((!namespaces.is_empty()).then(|| (NAMESPACES_LABEL.to_owned(), namespaces.join(","))));
    }
    labels
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::Propagation;

    #[test]
    fn a_container_gets_a_socket_only_in_place_of_dockers() {
        let bind = |source: &str, target: &str| Mount::Bind {
            source: source.into(),
            target: target.into(),
            read_only: false,
            propagation: Propagation::default(),
            scope: Default::default(),
        };
        let mut spec = ContainerSpec::new("traefik");
        spec.mounts = vec![bind("/srv", "/srv"), bind("/var/run/docker.sock", "/tmp/docker.sock")];
        assert_eq!((socket_paths(&spec), labels(&spec)), (Vec::new(), Vec::new()), "it has that of its node");
        spec.options.api = ApiSocket::Viewer;
        assert_eq!(socket_paths(&spec), ["/tmp/docker.sock"]);
        let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(
            labels(&spec),
            [label("rswarm.api.000", "/tmp/docker.sock"), label("rswarm.api", "viewer")]
        );
    }
}
