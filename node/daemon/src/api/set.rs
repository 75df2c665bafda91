//! Sets of declared objects: created, changed and removed by one request, and returned to an earlier release.

use super::control::{Control, is_repeated, once, refused};
use super::image_digests::Meaning;
use super::set_images;
use futures_util::future::try_join_all;
use prost::Message;
use rswarm_control::admission::{
    DeclaredSet, Owned, Request as Ask, find_release, outcomes, owners, set_warnings,
};
use rswarm_control::model::{ContentKind, DeclaredService, Release};
use rswarm_control::rollout::Commit;
use rswarm_control::state::State;
use rswarm_control::{service_warnings, uploads, volumes};
use rswarm_proto::v1 as pb;
use tonic::{Request, Status};

/// Maximum size of a set, in bytes. An entry of the log, which holds 4 MiB, contains it twice: as the new specs of its
/// objects, and as a release.
const SET_BYTES_MAX: usize = 3 << 19;

impl Control {
    pub(super) async fn apply_declared(
        &self,
        request: Request<pb::DeclaredSet>,
    ) -> Result<pb::ApplySetResponse, Status> {
        let (once, typed_on) = (once(&request)?, self.typed_on(&request));
        let request = request.into_inner();
        let (author, resolve) = (request.author.clone(), request.resolve_image());
        let abandons = request.abandon_data;
        let mut set = read(request)?;
        set.compose.iter_mut().for_each(|project| project.node = typed_on.parse().ok());
        let before = self.fresh().await?;
        let looks_up = set_images::keep(&before, &mut set, resolve);
        let repeated = once.is_some_and(|id| before.answered(id).is_some());
        let Meaning { images, warnings } = match repeated || !looks_up {
            true => Meaning::default(),
            false => self.pin_set(&typed_on, &before, &mut set).await?,
        };
        let ask = Ask::By { author, request: Box::new(Ask::ApplySet(set.clone()).abandoning_data(abandons)) };
        let (_, after, commit) = self.commit(once, ask).await?;
        let mut told = answer(&before, &after, commit, &set);
        told.warnings.extend(set_warnings(&after, &set));
        Ok(pb::ApplySetResponse { warnings: [warnings, told.warnings].concat(), images, repeated, ..told })
    }

    pub(super) async fn return_to_release(
        &self,
        request: Request<pb::RollbackSetRequest>,
    ) -> Result<pb::ApplySetResponse, Status> {
        let once = once(&request)?;
        let pb::RollbackSetRequest { owner, to, author, abandon_data } = request.into_inner();
        let before = self.fresh().await?;
        let repeated = is_repeated(&before, once);
        // The first attempt has made a release, and the one to which it returned may be forgotten since.
        let former = match before.releases_of(&owner).pop().filter(|_| repeated) {
            Some(current) => current,
            None => find_release(&before, &owner, Some(to).filter(|to| *to != 0)).map_err(refused)?,
        };
        let ask = Ask::RollbackSet { owner, to: Some(former.number) }.abandoning_data(abandon_data);
        let (_, after, commit) = self.commit(once, Ask::By { author, request: Box::new(ask) }).await?;
        let mut told = answer(&before, &after, commit, &former.set);
        told.warnings.extend(set_warnings(&after, &former.set));
        Ok(pb::ApplySetResponse { repeated, ..told })
    }

    pub(super) async fn remove_declared(
        &self,
        request: Request<pb::RemoveSetRequest>,
    ) -> Result<pb::ApplySetResponse, Status> {
        let once = once(&request)?;
        let owner = request.into_inner().owner;
        let before = self.fresh().await?;
        let repeated = is_repeated(&before, once);
        let (_, after, commit) = self.commit(once, Ask::RemoveSet { owner: owner.clone() }).await?;
        let set = DeclaredSet { owner, ..DeclaredSet::default() };
        Ok(pb::ApplySetResponse { repeated, ..answer(&before, &after, commit, &set) })
    }

    /// Resolves the images of all services to digests.
    pub(super) async fn pin_set(
        &self,
        typed_on: &str,
        state: &State,
        set: &mut DeclaredSet,
    ) -> Result<Meaning, Status> {
        let pinned = set.services.iter_mut().map(|service| async move {
            let name = service.spec.name.clone();
            let before = state.service_named(&name).map(|before| before.desired());
            let meaning = self.pin(typed_on, &mut service.spec, before).await;
            let mut meaning = meaning.map_err(|status| {
                Status::new(status.code(), format!("service {name}: {}", status.message()))
            })?;
            meaning.warnings.extend(volumes::missed(state, &service.spec, before));
            Ok::<_, Status>(meaning)
        });
        let mut all = Meaning::default();
        for Meaning { images, warnings } in try_join_all(pinned).await? {
            all.images.extend(images);
            all.warnings.extend(warnings);
        }
        Ok(all)
    }
}

pub(super) fn read(wire: pb::DeclaredSet) -> Result<DeclaredSet, Status> {
    let bytes = wire.encoded_len();
    if bytes > SET_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the set has {} KiB, and {} are possible; give large texts as configs, or make two sets of it",
            bytes.div_ceil(1024),
            SET_BYTES_MAX / 1024
        )));
    }
    DeclaredSet::try_from(wire).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// The result for each object, with warnings about volumes that several services write to.
pub(super) fn answer(
    before: &State,
    after: &State,
    commit: Commit,
    set: &DeclaredSet,
) -> pb::ApplySetResponse {
    let release = after.releases_of(&set.owner).into_iter().find(|release| commit.has_made(release));
    // A rollback leaves some services of its release alone.
    let is_left_alone = |name: &String| release.is_some_and(|release| release.unnamed.contains(name));
    let outcomes = outcomes(before, after, set)
        .into_iter()
        .filter(|it| it.kind != "service" || !is_left_alone(&it.name));
    let (owner, release) = (set.owner.clone(), release.map_or(0, |release| release.number));
    let mut told = pb::ApplySetResponse { owner, release, ..Default::default() };
    for outcome in outcomes {
        let mut object = pb::apply_set_response::Object::from(&outcome);
        if let Some(service) = after.service_named(&outcome.name).filter(|_| outcome.kind == "service") {
            (object.version, object.revision) = (commit.version(service), service.revision);
            told.warnings.extend(service_warnings(after, service.id));
            let former = before.service(service.id).into_iter();
            told.warnings
                .extend(former.flat_map(|former| uploads::switched(former.desired(), service.desired())));
        }
        told.objects.push(object);
    }
    told
}

/// The sets of these owners, or all, with their last releases.
pub(super) fn list(state: &State, wanted: &[String]) -> Result<pb::ListSetsResponse, Status> {
    let mut all = owners(state);
    for release in state.releases() {
        // An owner whose last release was empty has no objects, but can return to those before.
        all.entry(release.set.owner.clone()).or_default();
    }
    if let Some(unknown) = wanted.iter().find(|owner| !all.contains_key(*owner)) {
        return Err(Status::not_found(format!("nothing is deployed under the name {unknown}")));
    }
    let found = all.into_iter().filter(|(owner, _)| wanted.is_empty() || wanted.contains(owner));
    Ok(pb::ListSetsResponse { sets: found.map(|(owner, owned)| summary(state, owner, &owned)).collect() })
}

fn summary(state: &State, owner: String, owned: &Owned) -> pb::SetSummary {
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
        releases: releases.iter().map(|release| told(release)).collect(),
    }
}

fn sorted(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

fn told(release: &Release) -> pb::Release {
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
    fn a_set_that_is_too_large_for_an_entry_is_refused() {
        let (owner, origin) = ("shop".to_owned(), "x".repeat(SET_BYTES_MAX));
        let refusal =
            read(pb::DeclaredSet { owner, origin, ..Default::default() }).expect_err("it is too large");
        let words = refusal.message();
        assert!(words.starts_with("the set has 1537 KiB, and 1536 are possible"), "{words}");
    }
}
