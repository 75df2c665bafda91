//! In-process access to the cluster state, for components that serve clients themselves, such as the Docker API. It
//! returns what the node's gRPC API would read, without encoding a message for each object.

use crate::manager::cluster::Cluster;
use crate::membership::Daemon;
use crate::rpc::forward::FindLeader as _;
use futures_util::future::BoxFuture;
use rswarm_control::state::State;
use std::sync::{Arc, OnceLock};
use tonic::Status;

/// Reads the state on this node, once the daemon runs.
#[derive(Clone, Default)]
pub struct OwnState(Arc<OnceLock<Arc<Daemon>>>);

impl OwnState {
    pub(crate) fn set(&self, daemon: Arc<Daemon>) {
        // A process has one daemon.
        let _ = self.0.set(daemon);
    }

    /// A linearizable read: the state includes every write that was acknowledged before this call. Returns `None` on a
    /// node that forwards reads to a manager.
    pub fn read_linearizable(&self) -> BoxFuture<'static, Result<Option<Arc<State>>, Status>> {
        let cluster = self.cluster();
        Box::pin(async move {
            match cluster {
                Some(cluster) => cluster.read_linearizable().await.map(Some),
                None => Ok(None),
            }
        })
    }

    fn cluster(&self) -> Option<Cluster> {
        let daemon = self.0.get().filter(|daemon| daemon.can_serve_reads())?;
        Some(daemon.member().ok()?.manager()?.cluster().clone())
    }
}
