//! What a service records about each of its revisions, and which of them a rollback returns to.

mod revisions;
pub(crate) mod target;

pub(crate) use revisions::{fallback_after_update, keep_later_scaling, last_good_revision};
pub use revisions::{fallback_revision, revision_target};
pub use target::{Selector, Standing, Target};

use super::{FileReference, Service, ServiceSpec, legacy};
use std::sync::Arc;

declare! {
    /// Why a revision exists, and what became of it.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct RevisionRecord [level 8] [wire RevisionRecord] {
        /// The version of the code and configuration: the index of the log entry that submitted it. Scaling, restarts
        /// and rotations continue a version, and rollbacks return to one.
        pub version: u64,
        /// See [`Service::spec_version`].
        pub spec_version: u64,
        /// The kind of change that created the revision.
        pub cause: RevisionCause,
        /// The outcome, which all revisions with this `spec_version` share.
        pub outcome: RevisionOutcome,
        /// Whether a rollback has undone the version.
        pub withdrawn: bool,
    }
}

declare! {
    /// The kind of change that created a revision.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum RevisionCause [level 8] [wire RevisionCause] {
        /// New code or configuration.
        #[default]
        Deploy = "deploy",
        /// Another number of replicas.
        Scale = "scale",
        /// A forced restart.
        Restart = "restart",
        /// `secret update` or `config update`.
        Rotation = "rotation",
        /// A rollback of the service or its stack.
        Rollback = "rollback",
        /// The rollback of a failed update or canary.
        AutomaticRollback = "automatic rollback",
    }
}

declare! {
    /// What became of a revision.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum RevisionOutcome [level 8] [wire RevisionOutcome] {
        /// It is still rolling out.
        #[default]
        InProgress = "in progress",
        /// It has rolled out and outlasted its monitor period, or completed. This is final.
        Served = "served",
        /// Its tasks have failed. It can still serve while it is current.
        Failed = "failed",
        /// Its tasks were replaced before it had served or failed.
        Superseded = "superseded",
    }
}

declare! {
    /// Marks an update as the return to an earlier version, which withdraws the later ones.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Reversal [level 8] [wire Reversal] {
        /// See [`RevisionRecord::version`].
        pub version: u64,
        /// Whether the version has to pass the service's canary, as a new one would.
        pub uses_strategy: bool,
        /// See [`Service::skips_run`].
        pub skips_run: bool,
    }
}

impl RevisionRecord {
    /// For listings, why rollbacks skip an earlier revision.
    pub fn flaw(self) -> Option<&'static str> {
        if self.outcome != RevisionOutcome::Served {
            return Some("incomplete");
        }
        self.withdrawn.then_some("withdrawn")
    }
}

impl Reversal {
    /// Whether an update bypasses its service's canary. Below feature level 8, every service rollback does.
    pub(crate) fn skips_strategy(reversal: Option<Self>, is_service_rollback: bool) -> bool {
        reversal.map_or(is_service_rollback, |reversal| !reversal.uses_strategy)
    }
}

impl RevisionCause {
    /// Classifies a change that is not a rollback.
    pub(crate) fn between(
        old: &ServiceSpec,
        new: &ServiceSpec,
        is_rotated: impl Fn(&FileReference) -> bool,
    ) -> Self {
        let old = old.as_submitted().without_update_options();
        let mut new = new.as_submitted().without_update_options();
        new.spelling.clone_from(&old.spelling);
        if let Some(replicas) = old.mode.replicas() {
            new.mode.resize(replicas);
        }
        if new == old {
            return Self::Scale;
        }

        Arc::make_mut(&mut new.task).force = old.task.force;
        if new == old {
            return Self::Restart;
        }

        new.copy_data_from(&old, is_rotated);
        if new == old { Self::Rotation } else { Self::Deploy }
    }

    /// Whether the revision has returned to an earlier one.
    pub fn is_rollback(self) -> bool {
        matches!(self, Self::Rollback | Self::AutomaticRollback)
    }
}

impl ServiceSpec {
    /// The secrets and configs of all containers.
    pub fn file_references_mut(&mut self) -> impl Iterator<Item = &mut FileReference> {
        // A task spec without any stays shared.
        let has_files = self.task.file_references().next().is_some();
        let task = has_files.then_some(&mut self.task).map(Arc::make_mut);
        let containers = task.into_iter().flat_map(|task| &mut task.containers);
        containers.flat_map(|container| container.options.file_references_mut()).map(|(_, file)| file)
    }

    /// Gives containers without an image digest that of `other`, if their image has the same name there.
    pub fn keep_digests_of(&mut self, other: &Self) {
        let task = Arc::make_mut(&mut self.task);
        for (index, container) in task.containers.iter_mut().enumerate() {
            let Some(previous) = other.task.matching_container(index, &container.name) else { continue };
            if container.image == previous.image
                && container.image_digest.is_none()
                && previous.image_digest.is_some()
            {
                container.image_digest.clone_from(&previous.image_digest);
                container.uses_private_images = previous.uses_private_images;
                // Keep the platforms too, because they describe the image with the retained digest.
                task.placement.platforms.clone_from(&other.task.placement.platforms);
            }
        }
    }

    /// Whether the spec has ports or routes.
    pub(crate) fn is_published(&self) -> bool {
        !self.endpoint.ports.is_empty() || !self.endpoint.http.is_empty()
    }

    /// The spec without its ports and routes.
    pub(crate) fn unpublished(&self) -> Self {
        let mut spec = self.clone();
        spec.endpoint.ports.clear();
        spec.endpoint.http.clear();
        spec
    }

    /// Gives the selected secrets and configs the data that they have in `other`.
    pub(crate) fn copy_data_from(&mut self, other: &Self, is_selected: impl Fn(&FileReference) -> bool) {
        for file in self.file_references_mut().filter(|file| is_selected(file)) {
            if let Some(counterpart) = other.task.matching_file_reference(file) {
                file.version = counterpart.version;
                file.payload = counterpart.payload;
            }
        }
    }
}

impl Service {
    /// The records of the earlier revisions, oldest first, followed by that of the current one.
    pub fn records(&self) -> Vec<RevisionRecord> {
        let stored = self.previous.iter().map(|revision| revision.record).chain([self.record]);
        stored.collect::<Option<_>>().unwrap_or_else(|| legacy::revision_records(self))
    }

    /// The spec that a rollback to `revision` restores. A workload keeps what its Services, Ingresses, policies and
    /// disruption budgets declare.
    pub(crate) fn restored_spec(&self, revision: &super::Revision) -> ServiceSpec {
        let mut spec = revision.spec.clone();
        if self.has_manifest() {
            spec.endpoint =
                super::EndpointSpec { aliases: spec.endpoint.aliases, ..self.spec.endpoint.clone() };
            if let Some((restored, current)) = spec.scheduling.as_mut().zip(self.spec.scheduling) {
                restored.max_disrupted = current.max_disrupted;
            }
        }
        spec
    }

    /// The record of the current revision.
    pub fn current_record(&self) -> RevisionRecord {
        self.record.or_else(|| self.records().pop()).unwrap_or_default()
    }

    /// The outcome in the [current record](Self::current_record), without deriving the rest.
    pub(crate) fn current_outcome(&self) -> RevisionOutcome {
        self.record.map_or_else(|| legacy::current_outcome(self), |record| record.outcome)
    }

    /// When a user scaled the service to zero, if its tasks had not served by then. Having none proves nothing.
    pub(crate) fn stopped_unproven_at(&self) -> Option<crate::time::Timestamp> {
        if self.effective_mode().replicas() != Some(0) || self.record?.outcome == RevisionOutcome::Served {
            return None;
        }
        if let Some(autoscale) = &self.autoscale {
            let decided_at = autoscale.decisions.last()?.at;
            return (autoscale.is_suspended && decided_at >= self.version_since).then_some(decided_at);
        }
        let last_running = self.previous.iter().rfind(|revision| revision.spec.mode.replicas() != Some(0))?;
        let stopped = last_running.record.filter(|record| record.outcome != RevisionOutcome::Served)?;
        (stopped.spec_version == self.spec_version || stopped.version == self.record?.version)
            .then_some(last_running.replaced_at)
    }

    /// The version of the [desired spec](Self::desired_spec).
    pub(crate) fn desired_version(&self) -> u64 {
        match &self.pending {
            None => self.current_record().version,
            Some(pending) if pending.version == 0 => self.rollout.index,
            Some(pending) => pending.version,
        }
    }

    /// The desired version, the one that it has replaced, and so on, as far as the revisions are retained.
    pub(crate) fn lineage(&self) -> Vec<u64> {
        let records = self.records();
        let mut version = self.desired_version();
        let mut lineage = vec![version];
        loop {
            let first = records.iter().position(|record| record.version == version).unwrap_or(records.len());
            let Some(replaced) = records[..first].last() else { return lineage };
            version = replaced.version;
            lineage.push(version);
        }
    }

    /// Whether a version has served; `None` if that is still open, or its revisions are not retained.
    pub(crate) fn has_served(&self, version: u64) -> Option<bool> {
        let records = self.records();
        let outcomes =
            || records.iter().filter(|record| record.version == version).map(|record| record.outcome);
        if outcomes().any(|outcome| outcome == RevisionOutcome::Served) {
            return Some(true);
        }
        (outcomes().next().is_some() && version != self.desired_version()).then_some(false)
    }

    /// The latest retained spec that has a version.
    pub(crate) fn spec_of_version(&self, version: u64) -> Option<&ServiceSpec> {
        let position = self.records().iter().rposition(|record| record.version == version)?;
        Some(self.previous.get(position).map_or(&self.spec, |revision| &revision.spec))
    }

    /// Whether a version was canceled while it waited, as far as the retained revisions show.
    pub(crate) fn has_skipped(&self, version: u64) -> bool {
        let records = self.records();
        version != self.desired_version()
            && records.first().is_some_and(|oldest| oldest.version < version)
            && records.iter().all(|record| record.version != version)
    }

    /// The earliest retained revision that has this version of the task spec.
    pub fn first_revision_of(&self, spec_version: u64) -> Option<u64> {
        let position = self.records().iter().position(|record| record.spec_version == spec_version)?;
        Some(self.previous.get(position).map_or(self.revision, |revision| revision.number))
    }

    /// Stores the [records](Self::records) that were only derived so far, and returns all for modification.
    pub(crate) fn records_mut(&mut self) -> Vec<&mut RevisionRecord> {
        let records = self.records();
        let places = self.previous.iter_mut().map(|revision| &mut revision.record).chain([&mut self.record]);
        places.zip(records).map(|(place, record)| place.insert(record)).collect()
    }
}
