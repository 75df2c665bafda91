//! Docker's HTTP API on unix sockets, and on a TCP port for other machines, for the tools that speak it: the docker
//! command, Traefik, Prometheus, Portainer.
//!
//! Each request is translated into calls to the daemon, and their answers into Docker's JSON. Long lists are read from
//! the state of the daemon, which is in this process. Deliberately absent are rules of its own: the daemon decides who
//! may do what, and what is possible.

mod address;
mod archive;
mod call;
mod connections;
mod containers;
mod contents;
mod disk;
mod door;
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
mod images;
mod known_services;
mod logs;
mod long_list;
mod lookup;
mod machine;
mod masked;
mod metrics;
mod moment;
mod networks;
mod nodes;
mod registry_auth;
mod reply;
mod routes;
mod services;
mod shares;
mod socket;
mod streams;
mod swarm;
mod system;
mod tasks;
#[cfg(test)]
mod tests;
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
use tokio::sync::OnceCell;
use tonic::Status;

/// The newest version of the API that is spoken here, and the oldest.
const VERSION: &str = "1.52";
const VERSION_MIN: &str = "1.24";

/// The author of changes, in the histories of services. Docker's clients do not name their user.
const AUTHOR: &str = "Docker API";

/// Reads the state of the daemon in this process, as new as the daemon's answers are. There is none on nodes that pass
/// reads on to a manager.
pub type ReadState = Arc<dyn Fn() -> BoxFuture<'static, Result<Option<Arc<State>>, Status>> + Send + Sync>;

/// The parts that all requests share.
pub(crate) struct Api {
    /// The daemon's socket.
    daemon: PathBuf,
    client: OnceCell<Client>,
    /// Set if the clients may see the whole state.
    read_state: Option<ReadState>,
    /// The task in whose container the clients are, if any. They see the cluster from workers, too.
    pub(crate) own_task: Option<String>,
    /// The programs that clients run in containers.
    execs: Arc<exec::Execs>,
    unchanged: unchanged::Unchanged,
    metrics: Metrics,
    share: shares::Share,
    events: event_feed::Feed,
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
            unchanged: unchanged::Unchanged::default(),
            share: shares::Share::of_machine(),
            events: event_feed::Feed::default(),
        }
    }

    /// The same API, which reads long lists from the state.
    pub(crate) fn with_state(self, read: ReadState) -> Self {
        Self { read_state: Some(read), ..self }
    }

    /// An API for the clients in a container, with a client that has the container's rights.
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
            unchanged: unchanged::Unchanged::default(),
            share: shares::Share::of_container(),
            events: event_feed::Feed::default(),
        }
    }

    /// A client of the daemon. Its connection is shared, and made again when the daemon restarts.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        Ok(self.client.get_or_try_init(|| rswarm_client::connect_or_masked(&self.daemon)).await?.clone())
    }

    /// The cluster's state. Without one, the client has to ask.
    pub(crate) async fn state(&self) -> Result<Option<Arc<State>>, Failure> {
        match &self.read_state {
            Some(read) => Ok(read().await?),
            None => Ok(None),
        }
    }
}
