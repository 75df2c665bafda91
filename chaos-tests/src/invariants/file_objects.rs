//! Invariants of secrets, configs and registry credentials.

use super::{CheckResult, fail, has_gateway};
use rswarm_control::model::TaskSpec;
use rswarm_control::{PayloadId, State, dispatch::assignment};
use std::collections::BTreeSet;

fn files(spec: &TaskSpec) -> impl Iterator<Item = PayloadId> {
    let all_options = spec.containers.iter().map(|container| &container.options);
    all_options.flat_map(|options| options.secrets.iter().chain(&options.configs)).map(|file| file.payload)
}

/// Checks that nothing references a deleted payload.
pub(super) fn check_payloads_exist(state: &State) -> CheckResult {
    let existing: BTreeSet<PayloadId> = state.payloads().map(|payload| payload.id).collect();
    for file_object in state.file_objects() {
        if let Some(missing) =
            file_object.versions.values().find(|version| !existing.contains(&version.payload))
        {
            return fail(format!("{} {} has lost {}", file_object.kind, file_object.name, missing.payload));
        }
    }
    for service in state.services() {
        let previous_specs = service.previous.iter().map(|revision| &revision.spec);
        for spec in previous_specs.chain([&service.spec]) {
            if let Some(missing) = files(&spec.task).find(|payload| !existing.contains(payload)) {
                return fail(format!("service {} references the missing payload {missing}", spec.name));
            }
        }
    }
    for release in state.releases() {
        // A secret or config that the apply set itself declares is listed among its file objects.
        let mut referenced = release.payload_ids().filter(|payload| *payload != PayloadId::default());
        if let Some(missing) = referenced.find(|payload| !existing.contains(payload)) {
            let number = release.number;
            let owner = &release.set.owner;
            return fail(format!("release {number} of {owner} references the missing payload {missing}"));
        }
    }
    for task in state.tasks().filter(|task| task.is_live()) {
        if let Some(missing) = files(&task.spec).find(|payload| !existing.contains(payload)) {
            return fail(format!("{} references the missing payload {missing}", task.name()));
        }
    }
    Ok(())
}

/// Checks that each node receives exactly the payloads that its live tasks and its gateway need.
pub(super) fn check_payloads_delivered(state: &State) -> CheckResult {
    if state.payloads().next().is_none() {
        return Ok(());
    }
    let certificates: Vec<PayloadId> = state
        .file_objects()
        .filter(|file_object| file_object.is_certificate())
        .map(|file_object| file_object.current_version().1.payload)
        .collect();
    for node in state.nodes() {
        let live = state.tasks_on(node.id).filter(|task| task.is_live());
        let mut needed: BTreeSet<PayloadId> = live.flat_map(|task| files(&task.spec)).collect();
        let assigned = assignment::for_node(state, node.id);
        needed.extend(assigned.tasks.values().filter_map(|task| task.registry_credential));
        needed.extend(certificates.iter().filter(|_| has_gateway(node)));
        if assigned.payload_ids != needed {
            return fail(format!(
                "{} needs {needed:?} but is assigned {:?}",
                node.hostname, assigned.payload_ids
            ));
        }
    }
    Ok(())
}
