//! Handles requests about the volumes of the whole cluster.

use super::control::{Control, rejected, request_id};
use super::fan_out;
use pb::change_volume_request::{Action, Adopt, Move};
use pb::list_cluster_volumes_response::{Copy, Listed};
use rswarm_base::rpc::Stream;
use rswarm_base::rpc::dial::Purpose;
use rswarm_control::admission::{self, VolumeAction, find_node, require_feature_level};
use rswarm_control::model::CopyLocation;
use rswarm_control::rules::access::Action::WriteVolume;
use rswarm_control::rules::access::View;
use rswarm_control::{admission::host_access, level, reconcile::volumes};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use std::time::Duration;
use tonic::{Request, Status};

pub(super) fn list(state: &View) -> Result<pb::ListClusterVolumesResponse, Status> {
    require_feature_level(state, level::VOLUME_OBJECTS, "cluster volumes").map_err(rejected)?;
    let volumes = volumes::list_volumes(state).into_iter().map(|listing| {
        let copies = listing.copies.iter().map(|(node, copy)| Copy {
            node: node.to_string(),
            copy: Some(copy.into()),
            stale: listing.is_stale(*node, copy),
        });
        let copies = copies.collect();
        let volume = listing.volume.as_deref().map(Into::into);
        let is_reserved = listing.services.is_empty() && volumes::is_reserved(state, &listing.name);
        Listed { name: listing.name, volume, copies, services: listing.services, is_reserved }
    });
    let node_names = state.nodes().map(|node| (node.id.to_string(), node.hostname.clone())).collect();
    Ok(pb::ListClusterVolumesResponse { volumes: volumes.collect(), node_names })
}

impl Control {
    pub(super) async fn measure_copies(
        &self,
        request: pb::MeasureVolumesRequest,
    ) -> Result<pb::MeasureVolumesResponse, Status> {
        let state = self.read_linearizable().await?;
        let is_wanted = |location| !request.moves_only || location == CopyLocation::Incoming;
        let has_copies = |id| state.reported_copies(id).iter().any(|copy| is_wanted(copy.location));
        let nodes =
            state.nodes().filter(|node| !node.status.is_lost() && has_copies(node.id)).cloned().collect();
        let dialer = self.dialer()?;
        let responses =
            fan_out::call_each(
                &dialer,
                nodes,
                |mut agent| async move { agent.measure_volumes(request).await },
            );
        let copies = responses.await.into_iter().flat_map(|(node, response)| {
            let copies = response.map(|response| response.copies).unwrap_or_default().into_iter();
            copies.map(move |copy| pb::measure_volumes_response::Copy { node: node.id.to_string(), ..copy })
        });
        Ok(pb::MeasureVolumesResponse {
            copies: copies.filter(|copy| self.caller().sees(&copy.name)).collect(),
        })
    }

    pub(super) async fn handle_change_volume(
        &self,
        request: Request<pb::ChangeVolumeRequest>,
    ) -> Result<pb::ChangeVolumeResponse, Status> {
        let request_id = request_id(&request)?;
        let pb::ChangeVolumeRequest { name, action } = request.into_inner();
        self.authorize_object(WriteVolume, &name)?;
        let action = match action.ok_or_else(|| Status::invalid_argument("action: is missing"))? {
            Action::Move(Move { to, downtime_max_ns }) => VolumeAction::Move {
                to: Some(to).filter(|to| !to.is_empty()),
                downtime_max: Duration::from_nanos(downtime_max_ns),
            },
            Action::CancelMove(_) => VolumeAction::CancelMove,
            Action::Adopt(Adopt { node, generation }) => VolumeAction::Adopt { node, generation },
            Action::Reset(_) => VolumeAction::Reset,
            Action::Dismiss(_) => VolumeAction::Dismiss,
            Action::RemoveStale(_) => VolumeAction::RemoveStale,
        };
        let (_, state) =
            self.admit(request_id, admission::Request::ChangeVolume { name: name.clone(), action }).await?;
        let moving_volumes =
            volumes::moving_group_volumes(&state, &name).into_iter().map(|volume| volume.as_ref().into());
        let mut warnings = rswarm_control::reconcile::backups::move_warnings(&state, &name);
        warnings.extend(volumes::awaited_run_warning(&state, &name));
        Ok(pb::ChangeVolumeResponse { moving: moving_volumes.collect(), warnings })
    }

    pub(super) async fn export_copy(
        &self,
        request: pb::ExportVolumeRequest,
    ) -> Result<Stream<pb::ExportVolumeChunk>, Status> {
        let state = self.read_linearizable().await?;
        require_feature_level(&state, level::VOLUME_OBJECTS, "cluster volumes").map_err(rejected)?;
        self.authorize_object(WriteVolume, &request.name)?;
        host_access::check_volume_use(&*self.unrestricted_state()?, self.caller(), &request.name)
            .map_err(rejected)?;
        let node = match request.node.as_str() {
            "" => volumes::node_with_copy(&state, &request.name).map_err(rejected)?,
            node => find_node(&state, node).map_err(rejected)?,
        };
        let unreachable =
            |error| Status::unavailable(format!("node {} is unreachable: {error:#}", node.hostname));
        let channel = self
            .dialer()?
            .probed_channel(&node.id.to_string(), &node.addr, Purpose::Volumes)
            .await
            .map_err(unreachable)?;
        self.audit_call("volume.export", &request.name, format!("node={}", node.hostname));
        Ok(Box::pin(AgentClient::new(channel).export_volume(request).await?.into_inner()))
    }
}
