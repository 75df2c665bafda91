//! Handles requests about networks.

use super::super::pools;
use super::{Control, is_already_applied, rejected, request_id};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{NetworkSpec, Request as AdmissionRequest, RequestResult, find_network};
use rswarm_proto::v1 as pb;
use tonic::{Request, Response, Status};

impl Control {
    pub(super) async fn handle_create_network(
        &self,
        request: Request<pb::CreateNetworkRequest>,
    ) -> Reply<pb::CreateNetworkResponse> {
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        let requested =
            NetworkSpec::try_from(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (response, _) = self.admit(request_id, AdmissionRequest::CreateNetwork(requested)).await?;
        let RequestResult::Network(id) = response else {
            return Err(Status::internal("no network was created"));
        };
        Ok(Response::new(pb::CreateNetworkResponse { id: id.to_string() }))
    }

    pub(super) async fn handle_update_network(
        &self,
        request: Request<pb::UpdateNetworkRequest>,
    ) -> Reply<pb::UpdateNetworkResponse> {
        let request_id = request_id(&request)?;
        let pb::UpdateNetworkRequest { network, isolated, subnet } = request.into_inner();
        if !subnet.is_empty() {
            if isolated.is_some() {
                return Err(Status::invalid_argument(
                    "change the subnet and the isolation in separate requests",
                ));
            }
            let subnet = (subnet != "auto").then(|| pools::parse_subnet("subnet", &subnet)).transpose()?;
            let (response, state) =
                self.admit(request_id, AdmissionRequest::ReplaceDefaultNetwork { network, subnet }).await?;
            let RequestResult::Network(id) = response else {
                return Err(Status::internal("no network was replaced"));
            };
            let name = state.network(id).map(|network| network.name.clone()).unwrap_or_default();
            return Ok(Response::new(pb::UpdateNetworkResponse { id: id.to_string(), name }));
        }
        let network = find_network(&*self.read_linearizable().await?, &network).map_err(rejected)?;
        let id = network.id.to_string();
        let name = network.name.clone();
        let isolated = isolated.unwrap_or(network.isolated);
        self.admit(request_id, AdmissionRequest::UpdateNetwork { network: id.clone(), isolated }).await?;
        Ok(Response::new(pb::UpdateNetworkResponse { id, name }))
    }

    pub(super) async fn handle_remove_network(
        &self,
        request: Request<pb::RemoveNetworkRequest>,
    ) -> Reply<pb::RemoveNetworkResponse> {
        let request_id = request_id(&request)?;
        let network = request.into_inner().network;
        let state = self.read_linearizable().await?;
        if is_already_applied(&state, request_id) {
            return Ok(Response::new(pb::RemoveNetworkResponse { id: network.clone(), name: network }));
        }
        let network = find_network(&state, &network).map_err(rejected)?;
        let id = network.id.to_string();
        let name = network.name.clone();
        self.admit(request_id, AdmissionRequest::RemoveNetwork { network: id.clone() }).await?;
        Ok(Response::new(pb::RemoveNetworkResponse { id, name }))
    }

    pub(super) async fn handle_list_networks(
        &self,
        request: Request<pb::ListNetworksRequest>,
    ) -> Reply<pb::ListNetworksResponse> {
        let view_state = self.read_state(&request).await?;
        let state = &view_state.state;
        let names = request.into_inner().networks;
        let networks = if names.is_empty() {
            state.networks().cloned().collect()
        } else {
            let found = names.iter().map(|name| find_network(state, name));
            found.collect::<Result<Vec<_>, _>>().map_err(rejected)?
        };
        let networks = networks.iter().map(|network| (&**network).into()).collect();
        view_state.respond(pb::ListNetworksResponse { networks })
    }
}
