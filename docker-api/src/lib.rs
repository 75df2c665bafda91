//! The Docker Engine API, served on Unix sockets and on a TCP port for remote clients. It supports tools such as the
//! Docker CLI, Traefik, Prometheus and Portainer.
//!
//! Each request is translated into calls to the daemon, and their responses into Docker's JSON. Long lists are read
//! from the state of the daemon, which runs in this process. This crate has no policy of its own: the daemon does all
//! authorization and validation.

mod address;
mod archive;
mod build;
mod call;
mod connections;
mod containers;
mod contents;
mod disk;
mod drivers;
mod event;
mod event_feed;
mod event_merge;
mod events;
mod exec;
mod failure;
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
#[cfg(test)]
mod tests;
mod timestamp;
mod tls_port;
mod unchanged;
mod upload;
mod versions;
mod volumes;

pub use socket::{serve, serve_container};
pub use tls_port::{TlsFiles, TlsPort};

use call::Call;
use failure::Failure;
use filters::Filters;
use futures_util::future::BoxFuture;
use reply::Reply;
use rswarm_client::Client;
use rswarm_control::State;
use rswarm_metrics::Metrics;
use rswarm_proto::v1 as pb;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{OnceCell, watch};
use tonic::Status;

/// The newest and oldest supported API versions.
const VERSION: &str = "1.52";
const VERSION_MIN: &str = "1.24";

/// The author recorded in service histories. Docker clients do not identify their user.
const AUTHOR: &str = "Docker API";

/// Reads the in-process daemon's state, with the same freshness as its responses. Returns `None` on nodes that forward
/// reads to a manager.
pub type ReadState = Arc<dyn Fn() -> BoxFuture<'static, Result<Option<Arc<State>>, Status>> + Send + Sync>;

/// The state that all requests share.
pub(crate) struct Api {
    /// The daemon's socket.
    daemon: PathBuf,
    client: OnceCell<Client>,
    /// Set if the clients may see the whole state.
    read_state: Option<ReadState>,
    /// The task whose container the clients run in, if any. Such clients can read cluster state even on a worker.
    pub(crate) own_task: Option<String>,
    /// The exec instances that clients have created.
    execs: Arc<exec::ExecRegistry>,
    no_op_updates: unchanged::NoOpUpdates,
    metrics: Metrics,
    limits: limits::SocketLimits,
    events: event_feed::EventFeed,
    builds: Arc<build::Builds>,
    /// Never sends. Dropping it closes the connections of buildx.
    lifetime: watch::Sender<()>,
}

impl Api {
    pub(crate) fn new(daemon: PathBuf) -> Self {
        Self {
            metrics: Metrics::new(daemon.clone()),
            daemon,
            client: OnceCell::new(),
            read_state: None,
            own_task: None,
            execs: Arc::default(),
            no_op_updates: unchanged::NoOpUpdates::default(),
            limits: limits::SocketLimits::for_host(),
            events: event_feed::EventFeed::default(),
            builds: Arc::default(),
            lifetime: watch::Sender::default(),
        }
    }

    /// Makes the API serve long lists directly from the in-process state.
    pub(crate) fn with_state(self, read: ReadState) -> Self {
        Self { read_state: Some(read), ..self }
    }

    /// An API for the clients in a container, using a client with the container's permissions.
    pub(crate) fn for_container(task: String, client: Client) -> Self {
        let metrics = Metrics::with_client(client.clone());
        let client = OnceCell::new_with(Some(client));
        Self {
            metrics,
            daemon: PathBuf::new(),
            client,
            read_state: None,
            own_task: Some(task),
            execs: Arc::default(),
            no_op_updates: unchanged::NoOpUpdates::default(),
            limits: limits::SocketLimits::for_container(),
            events: event_feed::EventFeed::default(),
            builds: Arc::default(),
            lifetime: watch::Sender::default(),
        }
    }

    /// A daemon client. Its connection is shared, and is reestablished when the daemon restarts.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        Ok(self.client.get_or_try_init(|| rswarm_client::connect_or_masked(&self.daemon)).await?.clone())
    }

    /// The in-process cluster state. If `None`, the caller must query the daemon over gRPC.
    pub(crate) async fn state(&self) -> Result<Option<Arc<State>>, Failure> {
        match &self.read_state {
            Some(read) => Ok(read().await?),
            None => Ok(None),
        }
    }
}
