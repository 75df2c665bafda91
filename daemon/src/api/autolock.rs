//! Manages the cluster's unlock key, and unlocks this manager.

use super::control::{Control, request_id};
use crate::membership::Daemon;
use pb::change_autolock_request::Action as WireAction;
use pb::manager_lock_server::{self, ManagerLock};
use rswarm_base::identity::lock::{fingerprint, generate_unlock_key};
use rswarm_base::rpc::{Reply, access};
use rswarm_control::model::{NodeStatus, SecretString};
use rswarm_control::rules::access::View;
use rswarm_control::rules::autolock::{AutolockAction, pending_managers};
use rswarm_control::{admission, rules::audit};
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::autolock_server::Autolock for Control {
    async fn get_unlock_key(&self, _: Request<pb::GetUnlockKeyRequest>) -> Reply<pb::UnlockKeyResponse> {
        Ok(self.reveal_unlock_key(&self.read_linearizable().await?))
    }

    async fn change_autolock(
        &self,
        request: Request<pb::ChangeAutolockRequest>,
    ) -> Reply<pb::UnlockKeyResponse> {
        let key = generate_unlock_key();
        let key_id = fingerprint(&key);
        let action = match request.get_ref().action() {
            WireAction::Enable => AutolockAction::Enable(key, key_id),
            WireAction::Rotate => AutolockAction::Rotate(key, key_id),
            WireAction::Disable => AutolockAction::Disable,
            WireAction::Unspecified => return Err(Status::invalid_argument("action is required")),
        };
        let (_, state) =
            self.admit(request_id(&request)?, admission::Request::ChangeAutolock(action)).await?;
        Ok(self.reveal_unlock_key(&state))
    }

    async fn list_pending_managers(
        &self,
        _: Request<pb::ListPendingManagersRequest>,
    ) -> Reply<pb::ListPendingManagersResponse> {
        let state = self.read_linearizable().await?;
        let mut response = pb::ListPendingManagersResponse::default();
        for (node, message) in pending_managers(&state) {
            response.messages.push(format!("manager {} {message}", node.hostname));
            response.is_progressing |= matches!(node.status, NodeStatus::Ready | NodeStatus::Unknown);
        }
        Ok(Response::new(response))
    }
}

impl Control {
    fn reveal_unlock_key(&self, state: &View) -> Response<pb::UnlockKeyResponse> {
        let key = state.cluster().and_then(|cluster| cluster.unlock_key.clone());
        if key.is_some() {
            rswarm_base::audit_queue::push(audit::record(&self.caller().identity, "unlock-key.read", "", ""));
        }
        Response::new(pb::UnlockKeyResponse { key: key.map(|key| key.0).unwrap_or_default() })
    }
}

/// The gRPC service `ManagerLock`.
pub struct UnlockService(Arc<Daemon>);

/// Creates the service that unlocks this manager.
pub fn unlock_server(daemon: Arc<Daemon>) -> Service {
    manager_lock_server::service(UnlockService(daemon))
}

#[tonic::async_trait]
impl ManagerLock for UnlockService {
    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Reply<pb::UnlockResponse> {
        let caller = access::caller(&request)?;
        let key = SecretString(request.get_ref().key.trim().to_owned());
        // Unlock in a separate task, so that it finishes even if the client disconnects.
        let unlocked = rswarm_base::background::spawn(self.0.clone().unlock_manager(key)).await;
        unlocked.map_err(|error| Status::internal(format!("the manager did not start: {error}")))??;
        rswarm_base::audit_queue::push(audit::record(
            &caller.identity,
            "node.unlock",
            "",
            &rswarm_base::machine::hostname(),
        ));
        Ok(Response::new(pb::UnlockResponse {}))
    }
}
