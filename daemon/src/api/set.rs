//! Apply sets (stacks): objects that are created, updated, removed or rolled back together by one request.

use super::control::Control;
use super::requests::{Committed, Prepared};
use prost::Message;
use rswarm_control::SetReport;
use rswarm_control::admission::{
    DeclaredSet, OwnedObjects, Request as AdmissionRequest, find_release, objects_by_owner,
    rollback_warnings, stack_warnings,
};
use rswarm_control::leader::rollout::RequestCommit;
use rswarm_control::model::{CronJob, DeclaredService, FileObjectKind, Release};
use rswarm_control::rules::access::View;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use tonic::{Request, Status};

/// The maximum size of an apply set, in bytes. A log entry is limited to 4 MiB and contains the set twice: as the new
/// specs of its objects, and as a release.
const SET_BYTES_MAX: usize = 3 << 19;

impl Control {
    /// Deploys, rolls back or removes a stack.
    pub(super) async fn change_set(&self, call: Request<What>) -> Result<pb::ApplySetResponse, Status> {
        let before = self.read_linearizable().await?;
        let prepared = self.prepare_call(&before, call).await?;
        let Committed { state: after, entry, .. } = self.commit(&prepared).await?;

        let Prepared { request, is_repeated, resolved, .. } = prepared;
        let set =
            declared_set(&request, &before).ok_or_else(|| Status::internal("the request has no stack"))?;
        // Use the unfiltered state, because warnings depend on the ports and routes of all namespaces.
        let full_state = self.unrestricted_state()?;
        let response = rswarm_base::background::build_list(set.services.len(), move || {
            let mut response = apply_set_response(&before, &after, &full_state, entry, &set);
            response.warnings.extend(match request.inner() {
                AdmissionRequest::ApplySet(_) => stack_warnings(&full_state, &set),
                AdmissionRequest::RollbackSet { owner, to } => {
                    rollback_warnings(&before, &full_state, owner, *to)
                }
                _ => Vec::new(),
            });
            if let AdmissionRequest::ChangeProject(change) = request.inner() {
                // The warnings about specs concern deployments.
                response.warnings = change.warnings(&full_state);
                response.warnings.extend(rswarm_control::leader::sync::pause_notice(&full_state, &set.owner));
            }
            response
        })
        .await?;
        Ok(pb::ApplySetResponse {
            warnings: [resolved.warnings, response.warnings].concat(),
            images: resolved.images,
            repeated: is_repeated,
            ..response
        })
    }
}

/// The stack (apply set) that a request deploys, rolls back or removes, if any.
pub(super) fn declared_set(request: &AdmissionRequest, state: &State) -> Option<DeclaredSet> {
    match request.inner() {
        AdmissionRequest::ApplySet(set) => Some(set.clone()),
        AdmissionRequest::RollbackSet { owner, to } => {
            Some(find_release(state, owner, *to).ok()?.set.clone())
        }
        AdmissionRequest::ChangeProject(change) => Some(change.reported_set(state)),
        AdmissionRequest::RemoveSet { owner } => {
            Some(DeclaredSet { owner: owner.clone(), ..DeclaredSet::default() })
        }
        _ => None,
    }
}

pub(super) fn parse_declared_set(wire: pb::DeclaredSet) -> Result<DeclaredSet, Status> {
    if wire.source.len() > DeclaredSet::SOURCE_BYTES_MAX {
        let limit = DeclaredSet::SOURCE_BYTES_MAX;
        return Err(Status::invalid_argument(format!("source: must not exceed {limit} bytes")));
    }
    let bytes = wire.encoded_len() - wire.source.len();
    if bytes > SET_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the stack is {} KiB, but the limit is {} KiB; move large values into configs, or split the stack in two",
            bytes.div_ceil(1024),
            SET_BYTES_MAX / 1024
        )));
    }
    DeclaredSet::try_from(wire).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Builds the response to an apply set request: the outcome for each object, and warnings such as those about volumes
/// that several services write to.
pub(super) fn apply_set_response(
    before: &View,
    after: &View,
    full_state: &State,
    commit: RequestCommit,
    set: &DeclaredSet,
) -> pb::ApplySetResponse {
    let report = SetReport::in_view(before, after, full_state, commit, set);
    let objects = report.objects.iter().map(|outcome| {
        let mut object = pb::apply_set_response::Object::from(outcome);
        if let Some(service) = after.service_by_name(&outcome.name).filter(|_| outcome.kind == "service") {
            object.version = commit.version(service);
            object.revision = service.revision;
        }
        object
    });
    pb::ApplySetResponse {
        owner: set.owner.clone(),
        release: report.release.unwrap_or_default(),
        objects: objects.collect(),
        deferred: report.deferred.iter().map(Into::into).collect(),
        warnings: report.warnings,
        ..Default::default()
    }
}

/// Lists the apply sets of the given owners (all owners if `owners` is empty), with their latest releases.
pub(super) fn list(state: &View, owners: &[String]) -> Result<pb::ListSetsResponse, Status> {
    let mut by_owner = objects_by_owner(state);
    for release in state.releases() {
        // Include an owner whose last release was empty: it has no objects, but can still be rolled back.
        by_owner.entry(release.set.owner.clone()).or_default();
    }
    if let Some(unknown) = owners.iter().find(|owner| !by_owner.contains_key(*owner)) {
        return Err(Status::not_found(format!("no such stack: {unknown}")));
    }
    let matching = by_owner.into_iter().filter(|(owner, _)| owners.is_empty() || owners.contains(owner));
    Ok(pb::ListSetsResponse {
        sets: matching.map(|(owner, owned)| summarize_set(state, owner, &owned)).collect(),
    })
}

fn summarize_set(state: &View, owner: String, owned: &OwnedObjects) -> pb::SetSummary {
    let releases = state.releases_of(&owner);
    let file_objects = |kind: FileObjectKind| {
        let of_kind = owned.file_objects.iter().filter(|file_object| file_object.kind == kind);
        sorted(of_kind.map(|file_object| file_object.name.clone()))
    };
    let target = find_release(state, &owner, None).ok().map(|target| target.number);
    pb::SetSummary {
        owner,
        origin: releases.last().map(|release| release.set.origin.clone()).unwrap_or_default(),
        services: sorted(owned.services.iter().map(|service| service.spec.name.clone())),
        networks: sorted(owned.networks.iter().map(|network| network.name.clone())),
        secrets: file_objects(FileObjectKind::Secret),
        configs: file_objects(FileObjectKind::Config),
        cron_jobs: owned.cron_jobs.iter().map(|cron| summarize_cron_job(state, cron)).collect(),
        backups: owned.backups.iter().map(|policy| policy.volume.clone()).collect(),
        releases: releases.iter().map(|release| encode_release(state, release, target)).collect(),
    }
}

fn summarize_cron_job(state: &View, cron: &CronJob) -> pb::set_summary::CronJob {
    let runs = cron.history.iter().filter_map(|run| state.service(run.service?));
    pb::set_summary::CronJob {
        name: cron.name.clone(),
        runs: runs.map(|run| run.spec.name.clone()).collect(),
    }
}

fn sorted(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

fn encode_release(state: &View, release: &Release, rollback_target: Option<u64>) -> pb::Release {
    let Release { number, at, author, rollback_to, set, outcome, reason, changes, .. } = release;
    let images = set.services.iter().filter_map(|DeclaredService { spec, .. }| {
        Some((spec.name.clone(), spec.task.containers.first()?.pinned_image()))
    });
    pb::Release {
        number: *number,
        at_ms: at.0,
        origin: set.origin.clone(),
        author: author.clone(),
        images: images.collect(),
        rollback_to: rollback_to.unwrap_or_default(),
        outcome: outcome.map(pb::ReleaseOutcome::from).unwrap_or_default().into(),
        reason: reason.clone(),
        changes: changes.clone(),
        is_rollback_target: rollback_target == Some(*number),
        withdrawn: rswarm_control::reconcile::history::is_withdrawn(state, release),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_that_is_too_large_for_an_entry_is_rejected() {
        let owner = "shop".to_owned();
        let origin = "x".repeat(SET_BYTES_MAX);
        let refusal = parse_declared_set(pb::DeclaredSet { owner, origin, ..Default::default() })
            .expect_err("it is too large");
        let message = refusal.message();
        assert!(message.starts_with("the stack is 1537 KiB, but the limit is 1536 KiB"), "{message}");
    }
}
