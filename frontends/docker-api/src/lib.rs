//! The Docker Engine API, served on Unix sockets and on a TCP port for remote clients. It supports tools such as the
//! Docker CLI, Traefik, Prometheus and Portainer.
//!
//! Each request is translated into calls to the daemon, and their responses into Docker's JSON. This crate has no
//! policy of its own: the daemon does all authentication, authorization and validation.

mod address;
mod archive;
mod build;
mod call;
mod clients;
mod connections;
mod containers;
mod disk;
mod drivers;
mod event;
mod event_feed;
mod event_merge;
mod events;
mod exec;
mod failure;
mod file_objects;
mod filters;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod hijack;
mod images;
mod limits;
mod log_attributes;
mod logs;
mod long_list;
mod lookup;
mod machine;
mod masked;
mod metrics;
mod networks;
mod nodes;
mod registry_auth;
mod reply;
mod routes;
mod service_cache;
mod services;
mod socket;
mod streams;
mod swarm;
mod system;
mod task_stream;
mod tasks;
mod timestamp;
mod tls_port;
mod unchanged;
mod upload;
mod versions;
mod volumes;

pub use clients::{Authenticator, RemoteClients};
pub use socket::{serve, serve_container};
pub use tls_port::{TlsFiles, TlsPort};

use call::Call;
use failure::Failure;
use filters::Filters;
use reply::Reply;
use rswarm_client::{Client, Connection};
use rswarm_metrics::Metrics;
use rswarm_proto::headers::FRONT_END;
use rswarm_proto::v1 as pb;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

/// The newest and oldest supported API versions.
const VERSION: &str = "1.52";
const VERSION_MIN: &str = "1.24";

/// The author recorded in service histories. Docker clients do not identify their user.
const AUTHOR: &str = "Docker API";

/// Serves requests that have the same permissions and select the same namespace.
pub(crate) struct Api {
    connection: Connection,
    client: Client,
    /// The task whose container the clients run in, if any. Such clients can read cluster state even on a worker.
    pub(crate) own_task: Option<String>,
    metrics: Metrics,
    events: event_feed::EventFeed,
    shared: Arc<SharedState>,
}

impl Api {
    fn new(connection: Connection, own_task: Option<String>, shared: Arc<SharedState>) -> Self {
        let connection = connection.with_header(FRONT_END, http::HeaderValue::from_static("docker"));
        let client = if own_task.is_some() { connection.client(None) } else { connection.masked_client() };
        let metrics = Metrics::with_client(client.clone());
        Self { connection, client, own_task, metrics, events: event_feed::EventFeed::default(), shared }
    }

    /// An API with the permissions of the daemon's socket.
    fn for_host(daemon: &Path) -> Self {
        Self::new(Connection::lazy(daemon), None, SharedState::new(limits::SocketLimits::for_host()))
    }

    /// An API for the clients in a container, using a connection with the container's permissions.
    fn for_container(task: String, connection: Connection) -> Self {
        Self::new(connection, Some(task), SharedState::new(limits::SocketLimits::for_container()))
    }

    /// Returns an API that shares this one's state but calls the daemon over `connection`, which can add different
    /// headers.
    fn with_connection(&self, connection: Connection) -> Self {
        Self::new(connection, self.own_task.clone(), self.shared.clone())
    }

    /// A daemon client. Its connection is shared, and is reestablished when the daemon restarts.
    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }
}

/// The state that the connections of one socket, login or token share.
struct SharedState {
    /// The exec instances that clients have created.
    execs: Arc<exec::ExecRegistry>,
    no_op_updates: unchanged::NoOpUpdates,
    limits: limits::SocketLimits,
    builds: Arc<build::Builds>,
    /// A drop signal that never sends a value. Dropping it closes the buildx connections.
    lifetime: watch::Sender<()>,
}

impl SharedState {
    fn new(limits: limits::SocketLimits) -> Arc<Self> {
        let (execs, no_op_updates, builds, lifetime) = Default::default();
        Arc::new(Self { execs, no_op_updates, limits, builds, lifetime })
    }

    /// Whether a connection uses the state, including one that was upgraded for a terminal or a build.
    fn is_in_use(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || Arc::strong_count(&self.execs) > 1 || !self.lifetime.is_closed()
    }
}
