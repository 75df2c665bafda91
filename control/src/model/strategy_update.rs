//! Determines a service's canary and stable revision after a spec update. Admission validates the same decisions that
//! `State::apply` carries out.

use super::{CanaryConfig, FileReference, Service, ServiceSpec, StableRevision, TaskSpec, UpdateState};

/// The feature level from which a spec is the stable revision as soon as an update starts to restore it.
const RETURN_TO_STABLE_LEVEL: u32 = 8;

impl Service {
    /// The settings of the canary that runs after an update to `spec`, if one does.
    pub(crate) fn next_canary(
        &self,
        spec: &ServiceSpec,
        is_rollback: bool,
        feature_level: u32,
    ) -> Option<CanaryConfig> {
        let strategy = spec.strategy.unwrap_or_default();
        let running = self.active_canary().map(|canary| canary.config);
        let is_reconfigured = strategy.canary != self.spec.strategy.unwrap_or_default().canary;
        if spec.task == self.spec.task {
            return running.map(|it| {
                strategy.once.canary.or(strategy.canary.filter(|_| is_reconfigured)).unwrap_or(it)
            });
        }
        let default_applies = || {
            let only_restarts =
                TaskSpec { force: spec.task.force, ..TaskSpec::clone(&self.spec.task) } == *spec.task;
            let is_stopped = [&self.spec, spec].iter().any(|it| it.mode.replicas() == Some(0));
            running.is_some() || !(only_restarts || is_stopped && self.autoscale.is_none())
        };
        let inherited = running.filter(|_| !is_reconfigured);
        let config = strategy.once.canary.or(inherited).or(strategy.canary.filter(|_| default_applies()))?;
        let mut stable = self.stable().into_iter().chain([self.next_stable(feature_level)]);
        let reverts_to_stable =
            stable.any(|it| self.earlier_revision(it.revision).is_some_and(|it| it.spec.task == spec.task));
        (!(is_rollback || reverts_to_stable || strategy.once.skips_canary || self.awaits_first_start()))
            .then_some(config)
    }

    /// The revision that would serve as the stable revision if an update began now.
    pub(crate) fn next_stable(&self, feature_level: u32) -> StableRevision {
        let is_unproven = self.update_status.as_ref().is_some_and(|status| match status.state {
            UpdateState::Updating => status.canary.is_none() || self.active_canary().is_some(),
            UpdateState::Paused => {
                self.record.is_none_or(|record| record.outcome != super::RevisionOutcome::Served)
            }
            // A resumed update completes even if its tasks keep failing.
            UpdateState::Completed => {
                self.record.is_some_and(|record| record.outcome == super::RevisionOutcome::Failed)
            }
            _ => false,
        });
        let has_returned = feature_level >= RETURN_TO_STABLE_LEVEL && self.returns_to_stable();
        let previous_stable = if is_unproven && !has_returned {
            self.stable().filter(|stable| !self.is_discarded(*stable)).or_else(|| self.last_good_stable())
        } else {
            self.stable().filter(|_| self.spec.is_partitioned())
        };
        previous_stable.unwrap_or(StableRevision { revision: self.revision, spec_version: self.spec_version })
    }

    /// The stable revision of a canary that began now. Unlike a fallback, it should be one whose tasks remain.
    pub(crate) fn next_canary_stable(&self, feature_level: u32) -> StableRevision {
        if !self.replaces_unproven_stable() {
            return self.next_stable(feature_level);
        }
        self.last_good_stable()
            .unwrap_or(StableRevision { revision: self.revision, spec_version: self.spec_version })
    }

    /// The spec of the [next stable revision](Self::next_stable).
    pub(crate) fn next_stable_spec(&self, feature_level: u32) -> &ServiceSpec {
        let earlier = self.earlier_revision(self.next_stable(feature_level).revision);
        earlier.map_or(&self.spec, |revision| &revision.spec)
    }

    /// Whether a rollback has undone a revision before it had served.
    fn is_discarded(&self, stable: StableRevision) -> bool {
        let record = self.earlier_revision(stable.revision).and_then(|revision| revision.record);
        record.is_some_and(|record| record.withdrawn && record.outcome != super::RevisionOutcome::Served)
    }

    /// Whether the current update only restores the tasks that served before it, so that its spec needs no proof.
    fn returns_to_stable(&self) -> bool {
        let last_settled = self.previous.iter().rfind(|revision| revision.settled);
        let restores_last_settled = last_settled.is_some_and(|revision| revision.spec.task == self.spec.task);
        match self.stable() {
            None => restores_last_settled || self.has_returned(),
            Some(stable) => self.is_leaving_withdrawn(stable),
        }
    }

    /// Whether a rollback from `stable` to a version that has served is under way, and has not failed.
    fn is_leaving_withdrawn(&self, stable: StableRevision) -> bool {
        let record = self.earlier_revision(stable.revision).and_then(|revision| revision.record);
        let is_updating = self.update_status.as_ref().is_some_and(|status| !status.state.is_paused());
        record.is_some_and(|record| record.withdrawn)
            && is_updating
            && self.active_canary().is_none()
            && self.has_returned()
            && self.has_served(self.current_record().version) == Some(true)
    }

    /// Whether the latest change of the tasks was a rollback.
    pub(crate) fn has_returned(&self) -> bool {
        let first = self.records().into_iter().find(|record| record.spec_version == self.spec_version);
        first.is_some_and(|record| record.cause.is_rollback())
            || (self.record.is_none() && super::legacy::has_undone_canary(self))
    }

    /// Whether the latest change of the tasks was the rollback of a canary.
    pub(crate) fn has_undone_canary(&self) -> bool {
        if self.record.is_none() {
            return super::legacy::has_undone_canary(self);
        }
        let undone = self
            .previous
            .iter()
            .rfind(|revision| revision.record.is_some_and(|record| record.spec_version != self.spec_version));
        self.canary().is_none() && undone.is_some_and(|undone| undone.unpromoted) && self.has_returned()
    }

    /// Whether a plain rolling update is replacing all tasks of a stable revision that has never served.
    fn replaces_unproven_stable(&self) -> bool {
        let is_rolling =
            self.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Updating);
        let record = self.stable_revision().and_then(|stable| stable.record);
        is_rolling
            && self.canary().is_none()
            && self.spec.ordering().is_none()
            && record.is_some_and(|record| self.has_served(record.version) == Some(false))
    }

    fn last_good_stable(&self) -> Option<StableRevision> {
        let has_failed = self.update_status.as_ref().is_some_and(|status| status.state.is_paused());
        let last_settled = || super::legacy::last_settled_revision(self);
        let revision = match self.record {
            Some(_) => crate::model::history::fallback_revision(self).or_else(|| {
                last_settled()
                    .filter(|settled| has_failed && settled.record.is_none_or(|record| !record.withdrawn))
            })?,
            None => last_settled()?,
        };
        if let Some(good) = revision.record {
            // A later return to that version has kept the rotations since, even if it did not finish.
            let mut later = self
                .previous
                .iter()
                .filter(|later| later.number > revision.number)
                .filter_map(|later| Some((later.number, later.record?)));
            let returned = later.rfind(|(_, record)| {
                let is_unfinished = record.outcome == super::RevisionOutcome::Superseded && !record.withdrawn;
                record.version == good.version && record.cause.is_rollback() && is_unfinished
            });
            let (revision, record) = returned.unwrap_or((revision.number, good));
            return Some(StableRevision { revision, spec_version: record.spec_version });
        }
        let revision = revision.number;
        let since = || self.previous.iter().filter(move |it| it.number >= revision).map(|it| &it.spec.task);
        let successors = since().skip(1).chain([&self.spec.task]);
        let changes = since().zip(successors).filter(|(before, after)| before != after).count();
        Some(StableRevision { revision, spec_version: self.spec_version.saturating_sub(changes as u64) })
    }
}

impl TaskSpec {
    /// The secrets and configs of all containers.
    pub fn file_references(&self) -> impl Iterator<Item = &FileReference> {
        self.containers.iter().flat_map(|it| it.options.file_references()).map(|(_, file)| file)
    }

    /// Finds this spec's reference to the same secret or config as `file`, preferring one with the same target.
    pub(crate) fn matching_file_reference(&self, file: &FileReference) -> Option<&FileReference> {
        let matching_files = || self.file_references().filter(|it| it.file_object == file.file_object);
        matching_files().find(|it| it.target == file.target).or_else(|| matching_files().next())
    }
}
