//! A stack's releases as candidates for a rollback. A release's version is the number of its original.

use crate::model::history::target::{Candidate, Selector, Standing, Target, rollback_target};
use crate::model::legacy;
use crate::model::{DeclaredSet, ObjectKind, Release, ReleaseOutcome};
use crate::rejection::Rejection;
use crate::state::State;
use std::sync::Arc;

/// The release that a stack's rollback returns to.
pub fn release_target<'a>(
    state: &'a State,
    owner: &str,
    selector: Selector,
) -> Result<Target<'a, Arc<Release>>, Rejection> {
    rollback_target(candidates(state, owner, selector), selector).ok_or_else(|| {
        let numbers: Vec<_> =
            state.releases_of(owner).iter().map(|release| release.number.to_string()).collect();
        match (selector, numbers.as_slice()) {
            (_, []) => Rejection::NotFound(format!("{owner} has no releases to roll back to")),
            (Selector::Named(number), _) => Rejection::NotFound(format!(
                "{owner} has no release {number}; available releases: {}",
                numbers.join(", ")
            )),
            (_, [only]) => Rejection::FailedPrecondition(format!("{owner} has no release before {only}")),
            _ => Rejection::FailedPrecondition(format!(
                "{owner} has no earlier release that succeeded and was not rolled back\nhelp: choose one of \
                 `rswarm stack history {owner}` with --to"
            )),
        }
    })
}

/// Whether a rollback of the stack, or of one of its services, has undone a release.
pub fn is_withdrawn(state: &State, release: &Release) -> bool {
    is_undone(state, release) || !release.withdrawn_services.is_empty()
}

/// The last release before `release` in which a service has served with a version that is not withdrawn. A rollback to
/// `release` has that version too, and is retained for longer.
pub(crate) fn release_before_withdrawal<'a>(
    state: &'a State,
    release: &Release,
    service: &str,
) -> Option<&'a Arc<Release>> {
    // A release may have failed because of another service.
    let has_served_alone = |earlier: &Release| {
        let version = earlier.versions.get(service);
        let judged = state
            .service_by_name(service)
            .zip(version)
            .and_then(|(service, version)| service.has_served(*version));
        judged == Some(true)
    };
    state.releases_of(&release.set.owner).into_iter().rfind(|earlier| {
        (earlier.number < release.number || earlier.rollback_to == Some(release.number))
            && earlier.versions.contains_key(service)
            && !earlier.withdrawn_services.contains(service)
            && !earlier.unnamed.contains(service)
            && (has_served(state, earlier) || has_served_alone(earlier))
    })
}

/// Whether a release has changed services besides its withdrawn ones, and can be restored without those. Skipping it
/// would undo changes that nobody has rolled back.
fn outlasts_withdrawals(state: &State, release: &Release) -> bool {
    let has_substitutes = release.withdrawn_services.iter().all(|service| {
        release_before_withdrawal(state, release, service).is_some_and(|earlier| {
            let has_manifests = !earlier.manifests.is_empty() || !release.manifests.is_empty();
            let is_native = state.service_by_name(service).is_some_and(|service| !service.has_manifest());
            match [&**earlier, release].map(|one| one.workload_manifest(service).is_some()) {
                [true, true] => true,
                [false, false] => is_native || !has_manifests,
                _ => false,
            }
        })
    });
    // A release also completes the changes of the unfinished ones before it.
    let original = original_release(state, release);
    let earlier = state
        .releases_of(&release.set.owner)
        .into_iter()
        .rev()
        .filter(|other| other.number < original.number);
    let unfinished = earlier.take_while(|other| !has_served(state, other)).map(AsRef::as_ref);
    let mut changed = unfinished.chain([original]).flat_map(Release::changed_objects);
    let has_other_changes = changed.any(|(object, _)| {
        matches!(object.kind, ObjectKind::Service | ObjectKind::CronJob)
            && !release.withdrawn_services.contains(object.name)
    });
    has_substitutes && has_other_changes && !is_undone(state, release)
}

/// Whether the stack has returned to an earlier release.
fn is_undone(state: &State, release: &Release) -> bool {
    let own_version = version(state, release);
    let releases = state.releases_of(&release.set.owner);
    let rollbacks =
        releases.iter().filter(|later| later.number > release.number && later.rollback_to.is_some());
    let last_return =
        rollbacks.map(|rollback| version(state, rollback)).rfind(|target| *target <= own_version);
    last_return.is_some_and(|target| target < own_version)
}

/// The last release that was deployed up to a log index and has served, which is what a commit of that time names.
pub(crate) fn last_served_release<'a>(state: &'a State, owner: &str, index: u64) -> Option<&'a Arc<Release>> {
    let mut releases = state.releases_of(owner).into_iter();
    releases.rfind(|release| {
        release.index <= index && release.rollback_to.is_none() && has_served(state, release)
    })
}

/// Whether a stack's latest release is a rollback that still waits for a run. Repeating it, as with `--interrupt`, keeps
/// its target.
pub(crate) fn is_rollback_waiting(state: &State, owner: &str) -> bool {
    let rollback = state.releases_of(owner).pop().filter(|last| last.rollback_to.is_some());
    let declared = rollback.into_iter().flat_map(|rollback| &rollback.set.services);
    let mut pending =
        declared.filter_map(|declared| state.service_by_name(&declared.spec.name)?.pending.as_ref());
    pending.any(|pending| pending.reversal.is_some())
}

/// Whether any retained release of a stack has served.
pub(crate) fn has_served_release(state: &State, owner: &str) -> bool {
    state.releases_of(owner).iter().any(|release| has_served(state, release))
}

/// The release that a rollback has restored, if that is retained, and otherwise `release` itself.
pub(crate) fn original_release<'a>(state: &'a State, release: &'a Release) -> &'a Release {
    let target = release.rollback_to.filter(|to| *to < release.number);
    let target = target.and_then(|to| state.release(&release.set.owner, to));
    target.map_or(release, |target| original_release(state, target))
}

/// Whether a release has omitted a service, or restores one that did.
pub(crate) fn is_inherited(state: &State, release: &Release, service: &str) -> bool {
    release.unnamed.contains(service) || original_release(state, release).unnamed.contains(service)
}

/// Whether the version that a service has in a release may have served. Its revisions do not outlast its removal, so the
/// releases that have named the version stand in for them.
pub(crate) fn may_have_served(state: &State, release: &Release, name: &str) -> bool {
    let Some(&version) = release.versions.get(name) else { return true };
    let service = state.service_by_name(name);
    if let Some(has_served) = service.and_then(|service| service.has_served(version)) {
        return has_served;
    }

    let mut sources = state.releases_of(&release.set.owner);
    sources
        .retain(|source| source.versions.get(name) == Some(&version) && !is_inherited(state, source, name));
    let has_failed = |source: &&Arc<Release>| {
        matches!(source.outcome, Some(ReleaseOutcome::Failed | ReleaseOutcome::Superseded))
    };
    match service {
        // A version may yet serve while it rolls out, but a rollback would deploy a canary without its analysis.
        Some(service) if service.desired_version() == version => service.active_canary().is_none(),
        // Its revision is no longer retained. A workload's version may be a change by hand that has never rolled out.
        Some(service) if sources.is_empty() => !service.has_manifest() && !service.has_skipped(version),
        _ => sources.is_empty() || !sources.iter().all(has_failed),
    }
}

fn version(state: &State, release: &Release) -> u64 {
    let original = original_release(state, release);
    original.rollback_to.unwrap_or(original.number)
}

fn has_served(state: &State, release: &Release) -> bool {
    let has_succeeded = release.outcome.is_none_or(|outcome| outcome == ReleaseOutcome::Succeeded);
    let verdict =
        state.sync_of(&release.set.owner).and_then(|(_, stack)| legacy::sync::sync_verdict(stack, release));
    verdict.unwrap_or(has_succeeded) && !is_unproven(state, release)
}

/// Whether a release has succeeded only because it names no service, while none of those that it inherits has served.
fn is_unproven(state: &State, release: &Release) -> bool {
    let services = &release.set.services;
    release.unnamed.len() == services.len()
        && !services.is_empty()
        && release.unnamed.iter().all(|name| !may_have_served(state, release, name))
}

fn declares_the_same(state: &State, one: &Release, other: &Release) -> bool {
    let other_set = sorted_by_name(other.set.clone());
    let mut set = sorted_by_name(DeclaredSet {
        origin: other.set.origin.clone(),
        prune: other.set.prune,
        source: other.set.source.clone(),
        ..one.set.clone()
    });
    for (declared, counterpart) in set.services.iter_mut().zip(&other_set.services) {
        declared.spec.copy_data_from(&counterpart.spec, |file| file.version != 0);
    }
    for (file_object, counterpart) in set.file_objects.iter_mut().zip(&other_set.file_objects) {
        if state.has_same_data(file_object.payload, counterpart.payload) {
            file_object.payload = counterpart.payload;
        }
    }
    set == other_set && one.manifests == other.manifests
}

/// A release lists the objects that its deployment has omitted after the others.
fn sorted_by_name(mut set: DeclaredSet) -> DeclaredSet {
    set.services.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    set.networks.sort_by(|one, other| one.name.cmp(&other.name));
    set.file_objects.sort_by(|one, other| (one.kind, &one.name).cmp(&(other.kind, &other.name)));
    set
}

fn candidates<'a>(state: &'a State, owner: &str, selector: Selector) -> Vec<Candidate<'a, Arc<Release>>> {
    let releases = state.releases_of(owner);
    let current = releases.last().map_or(0, |last| version(state, last));
    let served = releases.iter().filter(|release| has_served(state, release));
    let served_versions: Vec<_> = served.map(|release| version(state, release)).collect();

    let last_served = releases.last().copied().filter(|last| has_served(state, last));
    let is_repeated = is_rollback_waiting(state, owner);
    let candidates = releases.into_iter().map(|release| {
        let version = version(state, release);
        let is_withdrawn = is_withdrawn(state, release)
            && !(selector == Selector::Default && outlasts_withdrawals(state, release));
        let standing = Standing::new(served_versions.contains(&version), is_withdrawn);
        let target = Target { entry: release, version, standing };
        // A redeployment of the same files, as with `--rerun`, is no version to undo.
        let is_redeployed = last_served.is_some_and(|last| declares_the_same(state, release, last));
        let is_earlier = (version < current && !is_redeployed) || (version == current && is_repeated);
        Candidate { number: release.number, target, is_earlier }
    });
    candidates.collect()
}
