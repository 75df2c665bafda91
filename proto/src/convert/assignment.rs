//! Assignments of nodes. Generations belong to the session: the sender sets them on the message, and the
//! receiver reads them from it.

use super::{Invalid, OnWire, by_key, choices, field, messages};
use crate::v1 as pb;
use rswarm_control::assignment::{AssignedTask, Assignment, Difference, RouteFiles, TaskStorage};
use rswarm_control::model::{GatewaySettings, Network};
use rswarm_control::volume_copies::{AssignedMove, AssignedVolume, MoveImage, VolumeRole};
use std::sync::Arc;

messages! {
    AssignedTask = pb::AssignedTask {
        id, service, service_name, slot, spec, desired, ended, started, unhealthy, addresses, claims,
        credential, depends_on, storage
    }
    Difference = pb::AssignmentDifference {
        tasks, removed_tasks, networks, removed_networks, payloads, removed_payloads, certificates,
        removed_certificates, route_files, gateway, volumes, removed_volumes
    }
    TaskStorage = pb::TaskStorage [unless default] { current, create_paths, anonymous_prefix, superseded }
    AssignedVolume = pb::AssignedVolume {
        name, role, generation, origin, source_generation, aborted, discard, transfer
    }
    AssignedMove = pb::AssignedMove { generation, peer, peer_addr, finalizing, base, images }
    MoveImage = pb::MoveImage { image, digest, credential }
    RouteFiles = pb::RouteFiles [unless default] { passwords, pages, own_certificates }
    GatewaySettings = pb::GatewaySettings [unless default] { trusted, log }
}

choices! {
    VolumeRole = pb::VolumeRole { Home, Away, Unknown, Independent }
}

impl From<&Assignment> for pb::Assignment {
    fn from(assignment: &Assignment) -> Self {
        let Assignment { tasks, networks, payloads, certificates, route_files, gateway, volumes } =
            assignment;
        Self {
            generation: 0,
            tasks: tasks.values().map(OnWire::to_wire).collect(),
            networks: networks.values().map(OnWire::to_wire).collect(),
            payloads: payloads.to_wire(),
            certificates: certificates.to_wire(),
            route_files: route_files.to_wire(),
            gateway: gateway.to_wire(),
            volumes: volumes.values().map(OnWire::to_wire).collect(),
        }
    }
}

impl TryFrom<pb::Assignment> for Assignment {
    type Error = Invalid;

    fn try_from(wire: pb::Assignment) -> Result<Self, Invalid> {
        Ok(Self {
            tasks: by_key("tasks", wire.tasks, |task: &AssignedTask| task.id)?,
            networks: by_key("networks", wire.networks, |network: &Arc<Network>| network.id)?,
            payloads: field("payloads", wire.payloads)?,
            certificates: field("certificates", wire.certificates)?,
            route_files: field("route_files", wire.route_files)?,
            gateway: field("gateway", wire.gateway)?,
            volumes: by_key("volumes", wire.volumes, |volume: &AssignedVolume| volume.name.clone())?,
        })
    }
}
