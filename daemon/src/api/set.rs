//! Apply sets (stacks): objects that are created, updated, removed or rolled back together by one request.

use super::control::{Control, is_already_applied, rejected, request_id};
use super::image_digests::ResolvedImages;
use super::set_images;
use futures_util::future::try_join_all;
use prost::Message;
use rswarm_control::access::Action;
use rswarm_control::admission::{
    DeclaredSet, OwnedObjects, Request as AdmissionRequest, check_older_client, find_release,
    objects_by_owner, rollback_warnings, stack_warnings,
};
use rswarm_control::model::{ContentKind, CronJob, DeclaredService, Release, namespace_of, qualify};
use rswarm_control::rollout::RequestCommit;
use rswarm_control::state::State;
use rswarm_control::{SetReport, volumes};
use rswarm_proto::v1 as pb;
use tonic::{Request, Status};

/// The maximum size of an apply set, in bytes. A log entry is limited to 4 MiB and contains the set twice: as the new
/// specs of its objects, and as a release.
const SET_BYTES_MAX: usize = 3 << 19;

impl Control {
    pub(super) async fn apply_declared_set(
        &self,
        request: Request<pb::DeclaredSet>,
    ) -> Result<pb::ApplySetResponse, Status> {
        let (request_id, origin_node) = (request_id(&request)?, self.origin_node(&request));
        let request = request.into_inner();
        let (author, resolve) = (request.author.clone(), request.resolve_image());
        let (abandons, supports_schedules) = (request.abandon_data, request.supports_schedules);
        let mut set = self.parse_and_authorize_set(request)?;
        set.compose.iter_mut().for_each(|project| project.node = origin_node.parse().ok());
        let before = self.read_linearizable().await?;
        if !supports_schedules {
            check_older_client(&before, &set).map_err(rejected)?;
        }
        let needs_lookup = set_images::keep_existing_digests(&before, &mut set, resolve);
        let repeated = request_id.is_some_and(|id| before.stored_response(id).is_some());
        let ResolvedImages { images, warnings } = match repeated || !needs_lookup {
            true => ResolvedImages::default(),
            false => self.pin_set_digests(&origin_node, &before, &mut set).await?,
        };
        let operation = AdmissionRequest::By {
            author,
            request: Box::new(AdmissionRequest::ApplySet(set.clone()).with_abandon_data(abandons)),
        };
        let (_, _, commit) = self.commit(request_id, operation).await?;
        // Use the unfiltered state, because warnings depend on the ports and routes of all namespaces.
        let after = self.unrestricted_state()?;
        let response = rswarm_base::background::build_list(set.services.len(), move || {
            let mut response = apply_set_response(&before, &after, commit, &set);
            response.warnings.extend(stack_warnings(&after, &set));
            response
        })
        .await?;
        Ok(pb::ApplySetResponse {
            warnings: [warnings, response.warnings].concat(),
            images,
            repeated,
            ..response
        })
    }

    pub(super) async fn roll_back_to_release(
        &self,
        request: Request<pb::RollbackSetRequest>,
    ) -> Result<pb::ApplySetResponse, Status> {
        let request_id = request_id(&request)?;
        let pb::RollbackSetRequest { owner, to, author, abandon_data } = request.into_inner();
        let before = self.read_linearizable().await?;
        let repeated = is_already_applied(&before, request_id);
        // For a retried request, use the latest release: the first attempt already created it, and the original
        // rollback target may have been pruned since.
        let target_release = match before.releases_of(&owner).pop().filter(|_| repeated) {
            Some(current) => current,
            None => find_release(&before, &owner, Some(to).filter(|to| *to != 0)).map_err(rejected)?,
        };
        let operation = AdmissionRequest::RollbackSet { owner, to: Some(target_release.number) }
            .with_abandon_data(abandon_data);
        let (_, _, commit) =
            self.commit(request_id, AdmissionRequest::By { author, request: Box::new(operation) }).await?;
        let after = self.unrestricted_state()?;
        self.propagate_stack_change(&before, &target_release.set.owner).await?;
        let mut response = apply_set_response(&before, &after, commit, &target_release.set);
        response.warnings.extend(rollback_warnings(&before, &after, &target_release.set));
        Ok(pb::ApplySetResponse { repeated, ..response })
    }

    pub(super) async fn remove_declared_set(
        &self,
        request: Request<pb::RemoveSetRequest>,
    ) -> Result<pb::ApplySetResponse, Status> {
        let request_id = request_id(&request)?;
        let owner = request.into_inner().owner;
        self.authorize_object(Action::WriteStack, &owner)?;
        let before = self.read_linearizable().await?;
        let repeated = is_already_applied(&before, request_id);
        let (_, after, commit) =
            self.commit(request_id, AdmissionRequest::RemoveSet { owner: owner.clone() }).await?;
        self.propagate_stack_change(&before, &owner).await?;
        let set = DeclaredSet { owner, ..DeclaredSet::default() };
        Ok(pb::ApplySetResponse { repeated, ..apply_set_response(&before, &after, commit, &set) })
    }

    /// Parses an apply set and checks that the caller may write the stack and each of its services. The service names
    /// are checked because they select the registry credentials used to resolve images.
    pub(super) fn parse_and_authorize_set(&self, wire: pb::DeclaredSet) -> Result<DeclaredSet, Status> {
        let mut set = parse_declared_set(wire)?;
        self.authorize_object(Action::WriteStack, &set.owner)?;
        for DeclaredService { spec, .. } in &mut set.services {
            spec.name = qualify(namespace_of(&set.owner), &spec.name);
            self.authorize_object(Action::WriteStack, &spec.name)?;
        }
        Ok(set)
    }

    /// Resolves the images of all services to digests.
    pub(super) async fn pin_set_digests(
        &self,
        origin_node: &str,
        state: &State,
        set: &mut DeclaredSet,
    ) -> Result<ResolvedImages, Status> {
        let pinned = set.services.iter_mut().map(|service| async move {
            let name = service.spec.name.clone();
            let before = OwnedObjects::declared_spec(state, &name);
            let resolved = self.pin_digests(origin_node, &mut service.spec, before).await;
            let mut resolved = resolved.map_err(|status| {
                Status::new(status.code(), format!("service {name}: {}", status.message()))
            })?;
            resolved.warnings.extend(volumes::missing_data_warnings(state, &service.spec, before));
            Ok::<_, Status>(resolved)
        });
        let mut all_resolved = ResolvedImages::default();
        for ResolvedImages { images, warnings } in try_join_all(pinned).await? {
            all_resolved.images.extend(images);
            all_resolved.warnings.extend(warnings);
        }
        Ok(all_resolved)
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
    before: &State,
    after: &State,
    commit: RequestCommit,
    set: &DeclaredSet,
) -> pb::ApplySetResponse {
    let report = SetReport::new(before, after, commit, set);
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
        warnings: report.warnings,
        ..Default::default()
    }
}

/// Lists the apply sets of the given owners (all owners if `owners` is empty), with their latest releases.
pub(super) fn list(state: &State, owners: &[String]) -> Result<pb::ListSetsResponse, Status> {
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

fn summarize_set(state: &State, owner: String, owned: &OwnedObjects) -> pb::SetSummary {
    let releases = state.releases_of(&owner);
    let contents = |kind: ContentKind| {
        let of_kind = owned.contents.iter().filter(|content| content.kind == kind);
        sorted(of_kind.map(|content| content.name.clone()))
    };
    pb::SetSummary {
        owner,
        origin: releases.last().map(|release| release.set.origin.clone()).unwrap_or_default(),
        services: sorted(owned.services.iter().map(|service| service.spec.name.clone())),
        networks: sorted(owned.networks.iter().map(|network| network.name.clone())),
        secrets: contents(ContentKind::Secret),
        configs: contents(ContentKind::Config),
        cron_jobs: owned.cron_jobs.iter().map(|cron| summarize_cron_job(state, cron)).collect(),
        backups: owned.backups.iter().map(|policy| policy.volume.clone()).collect(),
        releases: releases.iter().map(|release| encode_release(release)).collect(),
    }
}

fn summarize_cron_job(state: &State, cron: &CronJob) -> pb::set_summary::CronJob {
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

fn encode_release(release: &Release) -> pb::Release {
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_that_is_too_large_for_an_entry_is_rejected() {
        let (owner, origin) = ("shop".to_owned(), "x".repeat(SET_BYTES_MAX));
        let refusal = parse_declared_set(pb::DeclaredSet { owner, origin, ..Default::default() })
            .expect_err("it is too large");
        let message = refusal.message();
        assert!(message.starts_with("the stack is 1537 KiB, but the limit is 1536 KiB"), "{message}");
    }
}
