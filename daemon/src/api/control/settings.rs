//! Changes the cluster's settings.

use super::Control;
use crate::api::{pools, routes};
use rswarm_base::clock;
use rswarm_control::admission::Request as AdmissionRequest;
use rswarm_control::model::PlacementStrategy;
use rswarm_control::rules::access::View;
use rswarm_control::state::RequestId;
use rswarm_proto::Problem;
use rswarm_proto::v1 as pb;
use tonic::{Code, Status};

/// How often a request starts over if the cluster has changed meanwhile. Its client has named no version.
const RETRIES_MAX: usize = 5;

impl Control {
    /// Applies the settings that a request has, and keeps the others.
    pub(super) async fn update_settings(
        &self,
        request_id: Option<RequestId>,
        request: &pb::UpdateClusterRequest,
    ) -> Result<View, Status> {
        let mut retries = 0;
        loop {
            match self.try_to_update_settings(request_id, request).await {
                Err(status) if status.code() == Code::Aborted && retries < RETRIES_MAX => retries += 1,
                result => return result,
            }
        }
    }

    async fn try_to_update_settings(
        &self,
        request_id: Option<RequestId>,
        request: &pb::UpdateClusterRequest,
    ) -> Result<View, Status> {
        let state = self.read_linearizable().await?;
        let cluster = state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialized"))?;
        let mut settings = cluster.settings.clone();
        if request.placement.is_some() {
            settings.placement = PlacementStrategy::try_from(request.placement())
                .map_err(|problem: Problem| Status::invalid_argument(format!("placement: {problem}")))?;
        }
        settings.task_history_limit = request.task_history_limit.unwrap_or(settings.task_history_limit);
        if let Some(on) = request.rebalance_on_return {
            let now = settings.rebalance_since.unwrap_or(clock::cluster_time_after(state.cluster_time()));
            settings.rebalance_since = on.then_some(now);
        }
        routes::apply_http_settings(&mut settings, request)?;
        let settings = pools::apply(settings, request.address_pools.as_ref())?;

        let update = AdmissionRequest::UpdateSettings { version: Some(cluster.meta.version), settings };
        Ok(self.admit(request_id, update).await?.1)
    }
}
