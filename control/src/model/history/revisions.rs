//! A service's revisions as candidates for a rollback.

use super::target::{Candidate, Selector, Standing, Target, rollback_target};
use crate::model::{Revision, RevisionCause, RevisionOutcome, Service, ServiceSpec};
use crate::rejection::Rejection;

/// The revision that a service's rollback returns to.
pub fn revision_target(service: &Service, selector: Selector) -> Result<Target<'_, Revision>, Rejection> {
    let name = &service.spec.name;
    let reject = |reason: &str| {
        Rejection::FailedPrecondition(format!(
            "service {name} {reason}\nhelp: choose one of `rswarm service history {name}` with `rswarm service rollback --to`"
        ))
    };
    if selector == Selector::Previous && service.current_record().cause == RevisionCause::AutomaticRollback {
        return Err(reject("was rolled back automatically, so its previous revision is the one that failed"));
    }

    let selector = match (selector, serving_stable_revision(service)) {
        (Selector::Default | Selector::Previous, Some(stable)) => Selector::Named(stable),
        _ => selector,
    };
    // A workload also gets a revision when another object changes it, which its own rollback does not undo.
    let choices = || {
        let mut choices = candidates(service);
        if service.has_manifest() && !matches!(selector, Selector::Named(_)) {
            choices.retain(|choice| service.restored_spec(choice.target.entry) != service.spec);
        }
        choices
    };
    // Undoing a change of labels or replicas deploys no other tasks, so it is safe even if nothing has served.
    let same_tasks = || {
        let previous = choices().pop()?.target;
        (selector == Selector::Previous && previous.entry.spec.task == service.spec.task).then_some(previous)
    };
    rollback_target(choices(), selector).or_else(same_tasks).ok_or_else(|| match selector {
        Selector::Named(number) => no_such_revision(service, number),
        _ if service.previous.is_empty() => {
            Rejection::FailedPrecondition(format!("service {name} does not have a previous spec"))
        }
        _ => reject("has no earlier version that has rolled out successfully"),
    })
}

/// The revision that a service returns to if its tasks fail.
pub fn fallback_revision(service: &Service) -> Option<&Revision> {
    let selector = serving_stable_revision(service).map_or(Selector::Default, Selector::Named);
    let mut candidates = candidates(service);
    candidates.retain(|candidate| candidate.target.entry.spec.task != service.spec.task);
    rollback_target(candidates, selector).map(|target| target.entry)
}

/// The earlier revision that a service would return to if an update to `spec` failed; `None` if that is the current one.
pub(crate) fn fallback_after_update<'a>(service: &'a Service, spec: &ServiceSpec) -> Option<&'a Revision> {
    let has_served =
        service.record.map_or(service.is_settled(), |record| record.outcome == RevisionOutcome::Served);
    let mut candidates = candidates(service);
    candidates.retain(|candidate| !has_served && candidate.target.entry.spec.task != spec.task);
    candidates.iter_mut().for_each(|candidate| candidate.is_earlier = true);
    rollback_target(candidates, Selector::Default).map(|target| target.entry)
}

/// The latest revision that has served and is not withdrawn, even if it has the current version.
pub(crate) fn last_good_revision(service: &Service) -> Option<&Revision> {
    let mut candidates = candidates(service);
    candidates.iter_mut().for_each(|candidate| candidate.is_earlier = true);
    rollback_target(candidates, Selector::Default).map(|target| target.entry)
}

/// Gives `spec`, which restores `target`, a replica count that was set after the update that is undone.
pub(crate) fn keep_later_scaling(service: &Service, target: &Revision, spec: &mut ServiceSpec) {
    let undone = service.earlier_revision(target.number + 1);
    if service.revision > target.number + 1
        && undone.is_none_or(|undone| undone.spec.mode != service.spec.mode)
    {
        spec.mode = service.spec.mode.clone();
    }
}

/// The revision whose tasks run beside a canary. Returning to it starts nothing, so it needs no proof until the
/// canary is promoted.
fn serving_stable_revision(service: &Service) -> Option<u64> {
    let stable = service.traffic_split().and(service.stable_revision())?;
    let has_served = stable.record.and_then(|record| service.has_served(record.version));
    (service.active_canary().is_some() || has_served != Some(false)).then_some(stable.number)
}

fn candidates(service: &Service) -> Vec<Candidate<'_, Revision>> {
    let records = service.records();
    let current = service.current_record();
    // A restart or a rotation that has not served is undone within its version.
    let begins_version = |cause: RevisionCause| cause == RevisionCause::Deploy || cause.is_rollback();
    let start = records.iter().rposition(|record| begins_version(record.cause));
    let is_unproven_continuation = current.outcome != RevisionOutcome::Served
        && start.is_none_or(|start| records[start].spec_version != current.spec_version);
    let stable = serving_stable_revision(service);

    let revisions = service.previous.iter().zip(records);
    let candidates = revisions.map(|(revision, record)| {
        let mut standing = Standing::new(record.outcome == RevisionOutcome::Served, record.withdrawn);
        if stable == Some(revision.number) {
            standing = Standing::Good;
        }
        Candidate {
            number: revision.number,
            target: Target { entry: revision, version: record.version, standing },
            is_earlier: record.version < current.version
                || (record.version == current.version && is_unproven_continuation),
        }
    });
    candidates.collect()
}

fn no_such_revision(service: &Service, number: u64) -> Rejection {
    let available: Vec<_> = service.previous.iter().map(|revision| revision.number.to_string()).collect();
    let available = if available.is_empty() { "none".into() } else { available.join(", ") };
    Rejection::NotFound(format!(
        "service {} has no earlier revision {number} (available: {available}; current: {})",
        service.spec.name, service.revision
    ))
}
