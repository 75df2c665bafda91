//! Problems of volumes: data that was abandoned or left behind, and moves that have failed.

use super::{Kind, ObjectType, Problem, Severity, Subject};
use crate::level;
use crate::model::{Mount, Service, VolumeScope, VolumeState};
use crate::reconcile::volumes::{VolumeListing, list_volumes};
use crate::rules::volume_use::{is_standalone, list, runs_on_one_node};
use crate::state::State;
use std::collections::BTreeSet;

const LIST_COMMAND: &str = "rswarm volume ls --cluster";

pub(super) fn all_volume_problems(state: &State) -> Vec<Problem> {
    if state.feature_level() < level::VOLUME_OBJECTS {
        return Vec::new();
    }
    let of_volumes = list_volumes(state).into_iter().flat_map(|listing| volume_problems(state, &listing));
    of_volumes.chain(state.services().filter_map(|service| unpinned_path_problem(state, service))).collect()
}

fn volume_problems(state: &State, listing: &VolumeListing) -> Vec<Problem> {
    let Some(volume) = &listing.volume else { return Vec::new() };
    let what = volume.describe();
    let name = &volume.name;
    let host = |node| state.node(node).map(|node| node.hostname.as_str());
    let mut problems = Vec::new();
    let mut add = |severity, since, text| {
        problems.push(Problem {
            severity,
            kind: Kind::Volume,
            subject: Subject::Other(ObjectType::Volume, name.clone()),
            since,
            message: text,
            command: LIST_COMMAND.into(),
        });
    };
    if !volume.notice.is_empty() && volume.state != VolumeState::Conflicted {
        let text = format!(
            "{what} {}; run `rswarm volume dismiss {name}` to acknowledge this{}",
            volume.notice,
            state.restore_hint(name)
        );
        add(Severity::Degraded, None, text);
    }
    if !volume.failure.is_empty() {
        let text = format!(
            "{what} was not moved: {}; run `rswarm volume dismiss {name}` to clear this",
            volume.failure
        );
        add(Severity::Warning, Some(volume.failed_at), text);
    }
    let forgotten = listing.copies.iter().filter(|(node, copy)| {
        listing.is_orphaned_copy(*node, copy) && !listing.may_be_current_disk(state, *node, copy)
    });
    let forgotten: BTreeSet<&str> = forgotten.filter_map(|(node, _)| host(*node)).collect();
    if matches!(volume.state, VolumeState::Undecided | VolumeState::Conflicted)
        && !listing.services.is_empty()
    {
        add(Severity::Degraded, None, volume.describe_missing_home(state));
    } else if !forgotten.is_empty()
        && volume.state != VolumeState::Conflicted
        && !listing.has_reachable_current_copy(state)
    {
        let text = format!(
            "the only reachable files of {what} are on {}, and may be outdated; `rswarm volume adopt {name} --node NODE` \
             makes them current",
            list(forgotten)
        );
        add(Severity::Warning, None, text);
    } else if !forgotten.is_empty() && volume.state != VolumeState::Conflicted {
        let text = format!(
            "{what} has a stale copy on {}; `rswarm volume adopt {name} --node NODE` makes it current, \
             `rswarm volume dismiss {name}` keeps it, and `rswarm volume rm --stale-copies {name}` deletes it with its snapshots",
            list(forgotten)
        );
        add(Severity::Warning, None, text);
    }
    let users = || listing.services.iter().filter_map(|name| state.service_by_name(name));
    let is_intended = |service: &Service| {
        let placement = &service.spec.task.placement;
        !runs_on_one_node(service)
            || !placement.constraints.is_empty()
            || service.spec.task.mounts().any(|mount| mount.scope() == VolumeScope::Node)
    };
    let tasks = users()
        .flat_map(|service| state.tasks_of(service.id))
        .filter(|task| task.is_live() && task.is_wanted());
    let nodes: BTreeSet<&str> = tasks.filter_map(|task| host(task.node?)).collect();
    let is_plain = volume.kind.is_managed() && listing.copies.iter().all(|(_, copy)| !copy.has_options);
    if volume.scope == VolumeScope::Node
        && is_plain
        && nodes.len() > 1
        && !users().any(|service| is_intended(service))
    {
        let text = format!(
            "{} see different files in {what}, on {}; `rswarm volume adopt {name} --node NODE` restarts them on one \
             copy, and `scope=node` on the mount keeps them apart",
            list(&listing.services),
            list(nodes)
        );
        add(Severity::Warning, None, text);
    }
    problems
}

/// Reports a service created before feature level 7 that may fail over to a node without the files of its host path.
fn unpinned_path_problem(state: &State, service: &Service) -> Option<Problem> {
    let spec = &service.spec;
    let is_exempt = spec.mode.is_global() || is_standalone(service) || spec.task.on_node_loss.is_some();
    if service.pins_host_paths || is_exempt || spec.task.volumes().next().is_some() {
        return None;
    }
    let allows = |node: &&std::sync::Arc<crate::model::Node>| {
        crate::reconcile::scheduler::satisfies_constraints(&spec.task.placement, node)
    };
    let is_local = |path: &&str| state.nodes().filter(allows).any(|node| !node.has_shared_path(path));
    let undeclared = spec.task.mounts().filter(|mount| mount.scope() == VolumeScope::Auto);
    let path = undeclared.filter_map(Mount::writable_data_path).find(is_local)?;
    state.nodes().filter(allows).nth(1)?;
    let text = format!(
        "may restart on a node without the files in {path}; add `scope=node` to the mount to keep it on its node, or \
         `scope=shared` if all nodes share that path"
    );
    let subject = Subject::Service(spec.name.clone(), service.id);
    let command = format!("rswarm service inspect {}", spec.name);
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Volume,
        subject,
        since: None,
        message: text,
        command,
    })
}
