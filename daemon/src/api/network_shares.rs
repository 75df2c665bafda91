//! The gRPC service `NetworkShares`.

use super::control::{Control, rejected, request_id};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{self, ShareAction, find_network};
use rswarm_control::model::{local_name, namespace_of};
use rswarm_proto::v1 as pb;
use tonic::{Request, Response};

#[tonic::async_trait]
impl pb::network_shares_server::NetworkShares for Control {
    async fn set_network_share(
        &self,
        request: Request<pb::SetNetworkShareRequest>,
    ) -> Reply<pb::SetNetworkShareResponse> {
        let request_id = request_id(&request)?;
        let pb::SetNetworkShareRequest { network, namespace, shared } = request.into_inner();
        self.read_linearizable().await?;
        // Use the unfiltered state, because the caller's view omits networks that are offered to its namespace but not
        // yet accepted.
        let cluster = self.cluster()?.unrestricted();
        let action = if shared {
            ShareAction::permitted_for(&cluster.state(), self.caller(), &network, &namespace)
                .map_err(rejected)?
        } else {
            ShareAction::Unshare
        };
        let request = admission::Request::ShareNetwork {
            network: network.clone(),
            namespace: namespace.clone(),
            action,
        };
        self.admit(request_id, request).await?;
        let offered =
            find_network(&cluster.state(), &network).ok().filter(|it| it.offered_to.contains(&namespace));
        let name = offered.map(|it| format!("{}/{}", namespace_of(&it.name), local_name(&it.name)));
        Ok(Response::new(pb::SetNetworkShareResponse { pending_offer: name.unwrap_or_default() }))
    }
}
