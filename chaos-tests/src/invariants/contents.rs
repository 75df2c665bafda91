//! Invariants of secrets, configs and registry credentials.

use super::{Finding, fail, has_gateway};
use rswarm_control::model::TaskSpec;
use rswarm_control::{PayloadId, State, assignment};
use std::collections::BTreeSet;

fn files(spec: &TaskSpec) -> impl Iterator<Item = PayloadId> {
    let profiles = spec.containers.iter().map(|container| &container.options);
    profiles.flat_map(|profile| profile.secrets.iter().chain(&profile.configs)).map(|file| file.payload)
}

/// Checks that nothing references a deleted payload.
pub(super) fn exist(state: &State) -> Finding {
    let known: BTreeSet<PayloadId> = state.payloads().map(|payload| payload.id).collect();
    for content in state.contents() {
        if let Some(gone) = content.versions.values().find(|version| !known.contains(&version.payload)) {
            return fail(format!("{} {} has lost {}", content.kind, content.name, gone.payload));
        }
    }
    for service in state.services() {
        let earlier = service.previous.iter().map(|revision| &revision.spec);
        for spec in earlier.chain([&service.spec]) {
            if let Some(gone) = files(&spec.task).find(|payload| !known.contains(payload)) {
                return fail(format!("service {} names {gone}, which is gone", spec.name));
            }
        }
    }
    for release in state.releases() {
        // A secret or config that the apply set itself declares is listed among its contents.
        let mut named = release.payload_ids().filter(|payload| *payload != PayloadId::default());
        if let Some(gone) = named.find(|payload| !known.contains(payload)) {
            let (number, owner) = (release.number, &release.set.owner);
            return fail(format!("release {number} of {owner} names {gone}, which is gone"));
        }
    }
    for task in state.tasks().filter(|task| task.is_live()) {
        if let Some(gone) = files(&task.spec).find(|payload| !known.contains(payload)) {
            return fail(format!("{} names {gone}, which is gone", task.name()));
        }
    }
    Ok(())
}

/// Checks that each node receives exactly the payloads that its live tasks and its gateway need.
pub(super) fn delivered(state: &State) -> Finding {
    if state.payloads().next().is_none() {
        return Ok(());
    }
    let certificates: Vec<PayloadId> = state
        .contents()
        .filter(|content| content.is_certificate())
        .map(|content| content.current_version().1.payload)
        .collect();
    for node in state.nodes() {
        let live = state.tasks_on(node.id).filter(|task| task.is_live());
        let mut needed: BTreeSet<PayloadId> = live.flat_map(|task| files(&task.spec)).collect();
        let report = assignment::for_node(state, node.id);
        needed.extend(report.tasks.values().filter_map(|task| task.registry_credential));
        needed.extend(certificates.iter().filter(|_| has_gateway(node)));
        if report.payload_ids != needed {
            return fail(format!("{} needs {needed:?} and is told {:?}", node.hostname, report.payload_ids));
        }
    }
    Ok(())
}
