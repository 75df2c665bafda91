//! The replicated state on behalf of one client.

use super::{Cluster, WriteError};
use rswarm_control::admission::{Request, RequestResult};
use rswarm_control::rules::access::{Caller, View};
use rswarm_control::state::RequestId;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::Status;

/// A handle that reads only what a caller may see, and authorizes and audits its requests. It does not dereference to
/// [`Cluster`], which would expose the full state.
#[derive(Clone)]
pub struct CallerCluster {
    cluster: Cluster,
    caller: Arc<Caller>,
}

impl CallerCluster {
    pub(super) fn new(cluster: &Cluster, caller: Arc<Caller>) -> Self {
        Self { cluster: Cluster { caller: Some(caller.clone()), ..cluster.clone() }, caller }
    }

    /// Returns a handle that is not bound to a caller, and so bypasses access control.
    pub fn unrestricted(&self) -> Cluster {
        Cluster { caller: None, ..self.cluster.clone() }
    }

    /// The caller's view as of the last applied entry.
    pub fn state(&self) -> View {
        self.cluster.view_for(self.cluster.state(), &self.caller)
    }

    /// The caller's view of [`Cluster::read_linearizable`].
    pub async fn read_linearizable(&self) -> Result<View, Status> {
        let state = self.cluster.read_linearizable().await?;
        Ok(self.cluster.view_for(state, &self.caller))
    }

    /// Keeps the states of the next minutes available for [`Self::state_at`] and [`Self::state_after`].
    pub fn keep_history(&self) {
        self.cluster.view.history.keep();
    }

    /// The caller's view as of a log index, if that is the current state or a recent one.
    pub fn state_at(&self, index: u64) -> Option<View> {
        let current = Some(self.cluster.state()).filter(|state| state.applied_index() == index);
        let state = current.or_else(|| self.cluster.view.history.at(index))?;
        Some(self.cluster.view_for(state, &self.caller))
    }

    /// The caller's view of the first state after a log index, if that is recent.
    pub fn state_after(&self, index: u64) -> Option<View> {
        Some(self.cluster.view_for(self.cluster.view.history.after(index)?, &self.caller))
    }

    /// Watches the index of the last applied entry.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.cluster.view.watch()
    }

    /// Waits until an entry has been applied here.
    pub async fn wait_for_index(&self, index: u64) {
        self.cluster.view.wait_for_index(index).await;
    }

    /// Like [`Cluster::admit`], as the caller.
    pub async fn admit(&self, request: &Request) -> Result<(RequestResult, u64), WriteError> {
        self.cluster.admit(request).await
    }

    /// Like [`Cluster::admit_once`], as the caller.
    pub async fn admit_once(
        &self,
        id: Option<RequestId>,
        request: &Request,
    ) -> Result<(RequestResult, u64), WriteError> {
        self.cluster.admit_once(id, request).await
    }
}
