//! The gRPC service `Autoscaling`.

use super::{
    Control, is_already_applied, rejected, request_id, update_service_response, version, with_author,
};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{Request as AdmissionRequest, find_service};
use rswarm_control::model::AutoscalePolicy;
use rswarm_control::state::RequestId;
use rswarm_proto::v1 as pb;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::autoscaling_server::Autoscaling for Control {
    async fn set_autoscale(
        &self,
        request: Request<pb::SetAutoscaleRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        let policy = request.policy.map(AutoscalePolicy::try_from).transpose();
        let policy = policy.map_err(|error| Status::invalid_argument(format!("policy.{error}")))?;
        let version = version(request.version);
        let operation = |service| AdmissionRequest::SetAutoscale { service, version, policy };
        self.change_scaling(request_id, &request.service, request.author, operation).await
    }

    async fn scale_service(
        &self,
        request: Request<pb::ScaleServiceRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let request_id = request_id(&request)?;
        let pb::ScaleServiceRequest { service, replicas, author } = request.into_inner();
        let operation = |service| AdmissionRequest::ScaleService { service, replicas };
        self.change_scaling(request_id, &service, author, operation).await
    }
}

impl Control {
    async fn change_scaling(
        &self,
        request_id: Option<RequestId>,
        name: &str,
        author: String,
        operation: impl FnOnce(String) -> AdmissionRequest,
    ) -> Reply<pb::UpdateServiceResponse> {
        let state = self.read_linearizable().await?;
        let repeated = is_already_applied(&state, request_id);
        let before = find_service(&state, name).map_err(rejected)?;
        let committed =
            self.submit(request_id, with_author(author, operation(before.id.to_string()))).await?;
        let warnings = self.service_warnings(&state, before.id)?;
        Ok(Response::new(update_service_response(&committed, &before, repeated, warnings)))
    }
}
