//! Maintains the records of revisions, and withdraws what a rollback undoes.

use super::Transaction;
use crate::ids::ServiceId;
use crate::model::history::{self, Selector};
use crate::model::{
    FileReference, PendingSpec, Release, Reversal, RevisionCause, RevisionOutcome, RevisionRecord, Service,
    ServiceSpec,
};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Transaction {
    /// The record of a new service.
    pub(super) fn first_record(&self) -> Option<RevisionRecord> {
        let record = RevisionRecord { version: self.index, spec_version: 1, ..RevisionRecord::default() };
        self.state.stores_history().then_some(record)
    }

    /// Records the revision with which `new` replaces `old`.
    pub(super) fn record_revision(
        &mut self,
        old: &Service,
        new: &mut Service,
        reversal: Option<Reversal>,
        is_automatic: bool,
    ) {
        let mut record = old.current_record();
        record.cause = match reversal {
            Some(_) if is_automatic => RevisionCause::AutomaticRollback,
            Some(_) => RevisionCause::Rollback,
            None => self.classify(&old.spec, &new.spec),
        };
        if let Some(reversal) = reversal {
            record.version = reversal.version;
        } else if record.cause == RevisionCause::Deploy {
            let is_unpublished =
                old.pending.as_ref().is_some_and(|pending| pending.spec.unpublished() == new.spec);
            let was_pending =
                is_unpublished || self.classify(old.desired_spec(), &new.spec) != RevisionCause::Deploy;
            record.version = if was_pending { old.desired_version() } else { self.index };
        } else if new.rollout.index != old.rollout.index {
            new.rollout.continues = old.rollout.version_index();
        }

        let mut earlier = old.records();
        if new.spec_version != old.spec_version {
            let ending = if is_automatic { RevisionOutcome::Failed } else { RevisionOutcome::Superseded };
            let unfinished =
                earlier.iter_mut().filter(|record| record.outcome == RevisionOutcome::InProgress);
            unfinished.for_each(|record| record.outcome = ending);
            record.spec_version = new.spec_version;
            record.outcome = RevisionOutcome::InProgress;
            new.skips_run =
                reversal.map_or_else(|| self.repeats_last_run(old, &new.spec), |reversal| reversal.skips_run);
        } else if reversal.is_none() && new.spec.mode.replicas() > old.spec.mode.replicas() {
            new.skips_run = false;
        }
        if let Some(reversal) = reversal {
            // An automatic rollback says nothing about the update that still waits.
            let spared = old
                .pending
                .as_ref()
                .map(|pending| pending.version)
                .filter(|version| is_automatic && *version != old.current_record().version);
            self.withdraw(old, &mut earlier, reversal.version, spared);
        }

        for (revision, record) in new.previous.iter_mut().zip(earlier) {
            revision.record = Some(record);
        }
        new.record = Some(record);
        leave_version_to_pending_spec(new);
    }

    /// The version of a spec that becomes pending in `service`.
    pub(super) fn pending_version(&self, service: &Service, pending: &PendingSpec) -> u64 {
        let continues = |spec| self.classify(spec, &pending.spec) != RevisionCause::Deploy;
        match pending.reversal {
            Some(reversal) => reversal.version,
            None if continues(&service.spec) => service.current_record().version,
            None if continues(service.desired_spec()) => service.desired_version(),
            None => self.index,
        }
    }

    pub(super) fn set_revision_outcome(
        &mut self,
        id: ServiceId,
        spec_version: u64,
        outcome: RevisionOutcome,
    ) {
        let Some(service) = self.state.services.get_mut(&id) else { return };
        for record in Arc::make_mut(service).records_mut() {
            if record.spec_version == spec_version && record.outcome != RevisionOutcome::Served {
                record.outcome = outcome;
            }
        }
    }

    /// When the last service that uses a rotated value is rolled back from it, the earlier value becomes current again.
    /// The next deployment would otherwise bring it back. A return to that value reinstates it.
    pub(super) fn reject_undone_rotations(&mut self, old: &Service, new: &Service) {
        for restored in new.spec.task.file_references() {
            let Some(undone) = old
                .spec
                .task
                .matching_file_reference(restored)
                .filter(|undone| undone.version != restored.version)
            else {
                continue;
            };
            let Ok(mut file_object) = self.require_file_object(restored.file_object) else { continue };
            let current = file_object.current_version().0;
            let has_other_user =
                self.state.services().filter(|other| other.id != new.id && !other.spec.mode.is_job()).any(
                    |other| {
                        other
                            .spec
                            .task
                            .file_references()
                            .any(|file| file.file_object == file_object.id && file.version > restored.version)
                    },
                );
            let is_undone = undone.version == current
                && !has_other_user
                && !file_object.is_certificate()
                && file_object.versions.contains_key(&restored.version);

            // Undoing a rotation also passes over what lies between, such as the value of a withdrawn canary.
            let undoes_rotation = is_undone && file_object.current_version().1.rotated;
            for (number, version) in file_object
                .versions
                .range_mut(restored.version..)
                .rev()
                .take_while(|(_, version)| version.rotated || undoes_rotation)
            {
                version.rejected = *number > restored.version && (version.rejected || is_undone);
            }
            if file_object.current_version().0 != current {
                self.put_file_object(file_object);
            }
        }
    }

    /// Whether a one-shot service gets the spec back with which it last ran and completed. Its rollback has kept that work.
    fn repeats_last_run(&self, service: &Service, spec: &ServiceSpec) -> bool {
        if !service.skips_run || spec.mode != service.spec.mode {
            return false;
        }
        let mut revisions = service.previous.iter().zip(service.records());
        let last_run = revisions
            .rfind(|(_, record)| !record.cause.is_rollback() && record.cause != RevisionCause::Scale);
        let Some((run, record)) = last_run else { return false };

        let mut spec = spec.clone();
        for file in spec.file_references_mut() {
            // A secret that was removed and created again has another ID.
            let mut used = run.spec.task.file_references();
            let Some(used) = used.find(|used| used.name == file.name && used.target == file.target) else {
                continue;
            };
            if self.is_rotated(file)
                || self.is_rotated(used)
                || self.state.has_same_data(used.payload, file.payload)
            {
                file.file_object = used.file_object;
                file.version = used.version;
                file.payload = used.payload;
            }
        }
        let is_restart = spec.task.force != service.spec.task.force;
        record.outcome == RevisionOutcome::Served && spec.task == run.spec.task && !is_restart
    }

    fn classify(&self, old: &ServiceSpec, new: &ServiceSpec) -> RevisionCause {
        RevisionCause::between(old, new, |file| self.is_rotated(file))
    }

    fn is_rotated(&self, file: &FileReference) -> bool {
        let version = self
            .state
            .file_object(file.file_object)
            .and_then(|file_object| file_object.versions.get(&file.version));
        version.is_some_and(|version| version.rotated)
    }

    /// Withdraws the versions that a return to `target` undoes, and the releases that have them.
    fn withdraw(
        &mut self,
        service: &Service,
        records: &mut [RevisionRecord],
        target: u64,
        spared: Option<u64>,
    ) {
        let mut earlier = withdrawn_before(records, target);
        // A canary is older than its stable revision if a user has named it in a rollback.
        earlier.extend(service.active_canary().map(|_| service.current_record().version));
        let is_affected =
            |version: u64| (version >= target || earlier.contains(&version)) && Some(version) != spared;
        for record in records.iter_mut().filter(|record| is_affected(record.version)) {
            record.withdrawn = record.version != target;
        }

        let Some(declaration) = &service.declaration else { return };
        let name = &service.spec.name;
        let releases: Vec<_> = self.state.releases_of(&declaration.owner).into_iter().cloned().collect();
        for release in releases {
            let Some(version) = release.version_of(service).filter(|version| is_affected(*version)) else {
                continue;
            };
            let is_withdrawn = version != target;
            if release.withdrawn_services.contains(name) == is_withdrawn {
                continue;
            }
            let key = (declaration.owner.clone(), release.number);
            // Otherwise each service of a large stack would copy the release again.
            drop(release);
            let Some(release) = self.state.releases.get_mut(&key) else { continue };
            let Release { withdrawn_services, .. } = Arc::make_mut(release);
            if is_withdrawn {
                withdrawn_services.insert(name.clone());
            } else {
                withdrawn_services.remove(name);
            }
        }
    }
}

/// The versions that stood withdrawn when `version` was deployed. Returning to it undoes their reinstatement.
fn withdrawn_before(records: &[RevisionRecord], version: u64) -> BTreeSet<u64> {
    let deployed = records.iter().position(|record| record.version == version).unwrap_or(0);
    let mut withdrawn = BTreeSet::new();
    for (position, record) in records[..deployed].iter().enumerate() {
        if record.cause.is_rollback() {
            let versions = records[..position].iter().map(|earlier| earlier.version);
            withdrawn.extend(versions.filter(|earlier| *earlier > record.version));
        }
        withdrawn.remove(&record.version);
    }
    withdrawn
}

/// One request may change a service's endpoints at once, while its new tasks wait. The earlier tasks then keep their
/// version, or the new one would count as served.
pub(super) fn leave_version_to_pending_spec(service: &mut Service) {
    let earlier = service.previous.last().and_then(|revision| revision.record);
    let (Some(record), Some(earlier), Some(pending)) = (&mut service.record, earlier, &service.pending)
    else {
        return;
    };
    let has_earlier_tasks =
        record.spec_version == earlier.spec_version && pending.spec.task != service.spec.task;
    if has_earlier_tasks && record.version == pending.version {
        record.version = earlier.version;
    }
}

/// Drops the oldest revisions beyond the limit, except the stable one and those that a rollback would return to,
/// now or after the next update.
pub(super) fn prune_revisions(service: &mut Service) {
    if service.previous.len() <= Service::PREVIOUS_MAX {
        return;
    }
    let mut spared = Vec::from_iter(service.stable().map(|stable| stable.revision));
    if service.record.is_some() {
        let target = history::revision_target(service, Selector::Default).ok().map(|target| target.entry);
        let targets = [target, history::fallback_revision(service), history::last_good_revision(service)];
        spared.extend(targets.into_iter().flatten().map(|revision| revision.number));
    }
    while service.previous.len() > Service::PREVIOUS_MAX {
        let oldest = service.previous.iter().position(|revision| !spared.contains(&revision.number));
        service.previous.remove(oldest.unwrap_or_default());
    }
}
