//! The gRPC service `Webhooks`: the leader verifies the requests that nodes have received at their gateways.

use rswarm_base::rpc::Reply;
use rswarm_manager::Manager;
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::webhooks_server;
use std::sync::Arc;
use tonic::{Request, Response, Status};

type CurrentManager = Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>;

pub(super) struct Webhooks(CurrentManager);

pub(super) fn server(manager: CurrentManager) -> Service {
    webhooks_server::service(Webhooks(manager))
}

#[tonic::async_trait]
impl pb::webhooks_server::Webhooks for Webhooks {
    async fn deliver(&self, request: Request<pb::WebhookCall>) -> Reply<pb::WebhookResult> {
        let leader = (self.0)().filter(|manager| manager.leadership().is_some());
        let leader = leader.ok_or_else(|| Status::unavailable("this node is not the leader"))?;
        let is_accepted = crate::sync::webhook::handle(&leader, request.get_ref());
        Ok(Response::new(pb::WebhookResult { is_accepted }))
    }
}
