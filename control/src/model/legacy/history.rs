//! Derives the records of revisions and releases that were stored below feature level 8.

use crate::ids::PayloadId;
use crate::model::{
    FileObjectVersion, Release, Revision, RevisionCause, RevisionOutcome, RevisionRecord, Service,
    ServiceSpec,
};
use std::sync::Arc;

/// The records of all revisions, oldest first. A version is the number of its first revision, which is lower than the
/// log index of any later one.
pub(crate) fn revision_records(service: &Service) -> Vec<RevisionRecord> {
    let specs: Vec<_> =
        service.previous.iter().map(|revision| &revision.spec).chain([&service.spec]).collect();
    let classify = |old: &ServiceSpec, new: &ServiceSpec| RevisionCause::between(old, new, |_| true);

    let mut records: Vec<RevisionRecord> = Vec::new();
    for (position, spec) in specs.iter().enumerate() {
        let number = service.previous.get(position).map_or(service.revision, |revision| revision.number);
        let mut record = RevisionRecord { version: number, ..RevisionRecord::default() };
        let same_version =
            specs[..position].iter().rposition(|old| classify(old, spec) != RevisionCause::Deploy);
        if let Some(earlier) = same_version {
            record.version = records[earlier].version;
            let is_adjacent = earlier + 1 == position;
            record.cause = if is_adjacent { classify(specs[earlier], spec) } else { RevisionCause::Rollback };
            for other in records.iter_mut().filter(|other| other.version >= record.version) {
                other.withdrawn = other.version > record.version;
            }
        }
        records.push(record);
    }
    add_outcomes(service, &specs, &mut records);
    records
}

/// Whether an unmarked version of a secret or config was set by hand, which shows in that no release had its data yet.
pub(crate) fn is_rotation(
    version: &FileObjectVersion,
    releases: &[&Arc<Release>],
    is_its_data: impl Fn(PayloadId) -> bool,
) -> bool {
    let is_unmarked =
        releases.first().is_some_and(|oldest| oldest.versions.is_empty() && oldest.at < version.created_at);
    let until_then = releases.iter().filter(|release| release.at <= version.created_at);
    is_unmarked
        && !until_then.flat_map(|release| &release.set.file_objects).any(|spec| is_its_data(spec.payload))
}

/// Without a completed update, the leader judges the current revision by its tasks.
pub(crate) fn current_outcome(service: &Service) -> RevisionOutcome {
    match &service.update_status {
        Some(status) if status.state.is_complete() => RevisionOutcome::Served,
        _ => RevisionOutcome::InProgress,
    }
}

/// Fills in what is counted back from the current revision.
fn add_outcomes(service: &Service, specs: &[&ServiceSpec], records: &mut [RevisionRecord]) {
    let current = &mut records[service.previous.len()];
    current.spec_version = service.spec_version;
    current.outcome = current_outcome(service);
    let status = service.update_status.as_ref();
    if status.is_some_and(|status| status.automatic && status.started_at == service.spec_since) {
        current.cause = RevisionCause::AutomaticRollback;
    }

    for (position, revision) in service.previous.iter().enumerate().rev() {
        let next = records[position + 1];
        let keeps_tasks = revision.spec.task == specs[position + 1].task;
        let counted = next.spec_version.saturating_sub(u64::from(!keeps_tasks));
        // The revisions after the stable one may have been pruned.
        let stable = service.stable().filter(|stable| stable.revision == revision.number);
        records[position].spec_version = stable.map_or(counted, |stable| stable.spec_version);
        records[position].outcome = if revision.settled && !revision.unpromoted {
            RevisionOutcome::Served
        } else if keeps_tasks {
            next.outcome
        } else {
            RevisionOutcome::Superseded
        };
    }
}

/// The version that a release gave to a service: that of its first revision since then with the release's images.
pub(crate) fn released_version(release: &Release, service: &Service) -> Option<u64> {
    let declared = release.set.services.iter().find(|declared| declared.spec.name == service.spec.name)?;
    let images = |spec: &ServiceSpec| {
        Vec::from_iter(spec.task.containers.iter().map(|container| container.pinned_image()))
    };
    let has_images = |spec: &ServiceSpec| images(spec) == images(&declared.spec);

    let mut earlier = service.previous.iter().zip(service.records());
    match earlier.find(|(revision, _)| revision.replaced_at > release.at && has_images(&revision.spec)) {
        Some((_, record)) => Some(record.version),
        None if has_images(&service.spec) => Some(service.current_record().version),
        None => has_images(service.desired_spec()).then(|| service.desired_version()),
    }
}

/// The last revision with other tasks that was rolled out completely, or else the last one with other tasks.
pub(crate) fn last_settled_revision(service: &Service) -> Option<&Revision> {
    let has_other_tasks = |revision: &&Revision| revision.spec.task != service.spec.task;
    let others = || service.previous.iter().rev().filter(has_other_tasks);
    others().find(|revision| revision.settled).or_else(|| others().next())
}

/// Whether the latest change of a service's tasks has ended a canary by returning to the stable ones.
pub(crate) fn has_undone_canary(service: &Service) -> bool {
    let is_current = |revision: &Revision| revision.spec.task == service.spec.task;
    let mut earlier = service.previous.iter().rev().skip_while(|revision| is_current(revision));
    service.canary().is_none()
        && earlier.next().is_some_and(|undone| undone.unpromoted)
        && earlier.find(|revision| !revision.unpromoted).is_some_and(is_current)
}
