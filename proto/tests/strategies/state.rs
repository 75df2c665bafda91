//! Proposals, events and node assignments.

use super::model::claims;
use super::sample::{Sample, keyed, wrapped};
use proptest::prelude::*;
use rswarm_control::dispatch::assignment::{AssignedTask, Assignment, AssignmentDelta, TaskStorage};
use rswarm_control::events::{Action, Event, Subject};
use rswarm_control::model::Network;
use rswarm_control::rules::volume_copies::{AssignedMove, AssignedVolume, MoveImage, VolumeRole};
use rswarm_control::state::Object;
use rswarm_control::{Proposal, RequestId};
use std::sync::Arc;

choices! { Action { Create, Update, Healthy, Orphan } VolumeRole { Home, Away, Unknown, Independent } }

structs! {
    Proposal { changes, proposed_at }
    Event { index, at, subject, action, name, attributes }
    AssignedTask {
        id, service, service_name, slot, spec, desired_state, is_terminal, was_started, is_unhealthy, addresses,
        resource_claims: claims(), registry_credential, other_credentials, depends_on, storage, service_links, may_follow_tags
    }
    Assignment {
        tasks: keyed(|task: &Arc<AssignedTask>| task.id), networks: keyed(|network: &Arc<Network>| network.id),
        payload_ids, certificate_ids, strict_env, autoscaled, route_files, gateway, volumes: keyed(|volume: &AssignedVolume| volume.name.clone())
    }
    AssignmentDelta {
        tasks, removed_tasks, networks, removed_networks, payloads, removed_payloads, certificates,
        removed_certificates, route_files, gateway, volumes, removed_volumes, strict_env, autoscaled, removed_autoscaled
    }
    TaskStorage { needs_current_copy, create_paths, anonymous_prefix, superseded_uploads }
    AssignedVolume { name, role, generation, origin, source_generation, aborted_generation, discarded_generations, active_move }
    AssignedMove { generation, peer, peer_addr, is_finalizing, base_generation, images }
    MoveImage { image, digest, uses_private_images, registry_credential }
}

samples! {
    RequestId = any::<u128>().prop_map(RequestId);
    Object = prop_oneof![wrapped(Object::Service), wrapped(Object::Network), wrapped(Object::FileObject)];
    Subject = prop_oneof![
        Just(Subject::Swarm),
        Just(Subject::CronJob),
        Just(Subject::Backup),
        wrapped(Subject::Node),
        wrapped(Subject::Service),
        fields!(Subject::Task { task, service, node }),
    ];
}

use rswarm_control::dispatch::assignment::RouteFiles;
structs! { RouteFiles { password_files, maintenance_pages, own_certificates, webhooks, ui_host } }
