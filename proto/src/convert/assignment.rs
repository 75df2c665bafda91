//! Conversions for node assignments. The generation is not converted here: the session code sets and reads it directly
//! on the message.

use super::{Invalid, OnWire, choices, decode_map, field, messages};
use crate::v1 as pb;
use rswarm_control::dispatch::assignment::{
    AssignedTask, Assignment, AssignmentDelta, RouteFiles, TaskStorage,
};
use rswarm_control::model::{GatewaySettings, Network};
use rswarm_control::rules::volume_copies::{AssignedMove, AssignedVolume, MoveImage, VolumeRole};
use std::sync::Arc;

messages! {
    AssignedTask = pb::AssignedTask {
        id, service, service_name, slot, spec, desired_state [desired], is_terminal [ended], was_started [started], is_unhealthy [unhealthy], addresses, resource_claims [claims],
        registry_credential [credential], other_credentials, depends_on, storage, service_links, may_follow_tags
    }
    AssignmentDelta = pb::AssignmentDifference {
        tasks, removed_tasks, networks, removed_networks, payloads, removed_payloads, certificates,
        removed_certificates, route_files, gateway, volumes, removed_volumes, strict_env, autoscaled, removed_autoscaled
    }
    TaskStorage = pb::TaskStorage [unless default] { needs_current_copy [current], create_paths, anonymous_prefix, superseded_uploads [superseded] }
    AssignedVolume = pb::AssignedVolume {
        name, role, generation, origin, source_generation, aborted_generation [aborted], discarded_generations [discard], active_move [transfer]
    }
    AssignedMove = pb::AssignedMove { generation, peer, peer_addr, is_finalizing [finalizing], base_generation [base], images }
    MoveImage = pb::MoveImage { image, digest, uses_private_images, registry_credential [credential] }
    RouteFiles = pb::RouteFiles [unless default] { password_files [passwords], maintenance_pages [pages], own_certificates, webhooks, ui_host }
    GatewaySettings = pb::GatewaySettings [unless default] { trusted, log }
}

choices! {
    VolumeRole = pb::VolumeRole { Home, Away, Unknown, Independent }
}

impl From<&Assignment> for pb::Assignment {
    fn from(assignment: &Assignment) -> Self {
        let Assignment {
            tasks,
            networks,
            payload_ids: payloads,
            certificate_ids: certificates,
            route_files,
            gateway,
            volumes,
            strict_env,
            autoscaled,
        } = assignment;
        Self {
            generation: 0,
            tasks: tasks.values().map(OnWire::to_wire).collect(),
            networks: networks.values().map(OnWire::to_wire).collect(),
            payloads: payloads.to_wire(),
            certificates: certificates.to_wire(),
            route_files: route_files.to_wire(),
            gateway: gateway.to_wire(),
            strict_env: *strict_env,
            autoscaled: autoscaled.to_wire(),
            volumes: volumes.values().map(OnWire::to_wire).collect(),
        }
    }
}

impl TryFrom<pb::Assignment> for Assignment {
    type Error = Invalid;

    fn try_from(wire: pb::Assignment) -> Result<Self, Invalid> {
        Ok(Self {
            tasks: decode_map("tasks", wire.tasks, |task: &Arc<AssignedTask>| task.id)?,
            networks: decode_map("networks", wire.networks, |network: &Arc<Network>| network.id)?,
            payload_ids: field("payloads", wire.payloads)?,
            certificate_ids: field("certificates", wire.certificates)?,
            route_files: field("route_files", wire.route_files)?,
            gateway: field("gateway", wire.gateway)?,
            strict_env: wire.strict_env,
            autoscaled: field("autoscaled", wire.autoscaled)?,
            volumes: decode_map("volumes", wire.volumes, |volume: &AssignedVolume| volume.name.clone())?,
        })
    }
}
