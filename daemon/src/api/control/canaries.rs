//! Handles the manual promotion of canaries.

use super::{Control, is_already_applied, rejected, request_id, update_service_response};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{self, find_service};
use rswarm_proto::v1 as pb;
use tonic::{Request, Response};

#[tonic::async_trait]
impl pb::canaries_server::Canaries for Control {
    async fn promote_canary(
        &self,
        request: Request<pb::PromoteCanaryRequest>,
    ) -> Reply<pb::UpdateServiceResponse> {
        let request_id = request_id(&request)?;
        let state = self.read_linearizable().await?;
        let repeated = is_already_applied(&state, request_id);
        let before = find_service(&state, &request.get_ref().service).map_err(rejected)?;
        let operation = admission::Request::PromoteCanary { service: before.id.to_string() };
        let committed = self.submit(request_id, operation).await?;
        Ok(Response::new(update_service_response(&committed, &before, repeated, Vec::new())))
    }
}
