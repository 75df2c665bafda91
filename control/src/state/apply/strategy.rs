//! The effects of an update on a service's canary and stable revision.

use super::Transaction;
use crate::ids::{FileObjectId, PayloadId};
use crate::model::{
    Canary, CanaryConfig, CanaryPhase, Desired, ReleaseOutcome, Service, Task, TaskSpec, UpdateState,
};
use crate::state::StaleProposal;
use std::collections::BTreeSet;

impl Transaction {
    /// Sets the canary and the stable revision in the update status of `new`, which replaces `old`. `config` holds the
    /// canary settings, if the update uses a canary.
    pub(super) fn update_strategy(&self, old: &Service, new: &mut Service, config: Option<CanaryConfig>) {
        let has_fallback = new.falls_back_to_stable_revision();
        let is_resumed = old.is_update_suspended() && !new.is_update_suspended();
        let Some(status) = &mut new.update_status else { return };
        let is_replaced = new.spec_version != old.spec_version;
        if is_replaced && (config.is_some() || new.spec.ordering().is_some() || has_fallback) {
            let level = self.state.feature_level();
            status.stable =
                Some(if config.is_some() { old.next_canary_stable(level) } else { old.next_stable(level) });
        }
        // Resuming a suspended update restarts its progress deadline.
        if is_resumed && status.state.is_in_progress() {
            status.since = self.proposed_at;
        }
        let first_updated = |spec: &crate::model::ServiceSpec| spec.ordering().map(|it| it.update_from_slot);
        if let Some(config) = config.filter(|it| status.canary.is_none_or(|canary| canary.config != *it)) {
            let sequence = status.canary.map_or(0, |canary| canary.sequence + 1);
            status.canary = Some(Canary { config, phase: CanaryPhase::Starting, ready_at: None, sequence });
            status.since = self.proposed_at;
            status.message = format!("canary at {}% is starting", config.weight);
        } else if first_updated(&new.spec) < first_updated(&old.spec)
            && status.stable.is_some()
            && status.state.is_complete()
        {
            status.state = UpdateState::Updating;
            status.message = "update in progress".into();
            status.since = self.proposed_at;
            status.completed_at = None;
            status.failed_task = None;
            status.automatic = false;
        }
    }

    /// When a canary is rolled back to its stable revision, marks the secret and config versions that it tried as
    /// rejected. They would otherwise stay current, and reach the stable tasks with the next update that uses no
    /// canary.
    ///
    /// A manually created version, such as a rotated password, is rejected only if it was the canary's only change.
    pub(super) fn reject_canary_data(&mut self, old: &Service, new: &Service) {
        let stable = old.active_canary().and(old.stable_revision());
        let Some(stable) = stable.filter(|it| it.spec.task == new.spec.task) else { return };
        // Never reject secret or config versions that predate this rollout; other services may already depend on them.
        let since = stable.since.min(old.rollout.at);
        for tried in old.spec.task.file_references() {
            // The stable tasks may have an earlier secret of that name, which was removed and created again.
            let namesake = || {
                stable
                    .spec
                    .task
                    .file_references()
                    .find(|file| file.name == tried.name && file.target == tried.target)
            };
            let Some(stable_file) = stable.spec.task.matching_file_reference(tried).or_else(namesake) else {
                continue;
            };
            let Ok(mut file_object) = self.require_file_object(tried.file_object) else { continue };
            let (_, current) = file_object.current_version();
            // Never reject a certificate: gateways already serve the new version, and the previous version may be about
            // to expire.
            if file_object.is_certificate() || !self.state.has_same_data(current.payload, tried.payload) {
                continue;
            }
            let is_only_change = differs_only_in_payload(&old.spec.task, &stable.spec.task, file_object.id);
            let releases = file_object.declaration.iter().flat_map(|it| self.state.releases_of(&it.owner));
            let unsuccessful = releases.filter(|it| it.outcome != Some(ReleaseOutcome::Succeeded));
            let declared = unsuccessful.flat_map(|it| &it.set.file_objects);
            let declared = declared.filter(|it| (it.kind, &it.name) == (file_object.kind, &file_object.name));
            let declared = Vec::from_iter(declared.map(|it| it.payload));
            let newer =
                file_object.versions.values_mut().filter(|it| !it.rejected).skip(1).collect::<Vec<_>>();
            let mut has_changed = false;
            for version in newer.into_iter().rev() {
                let is_same = |other: &PayloadId| self.state.has_same_data(version.payload, *other);
                let is_manual = !declared.iter().any(is_same);
                let stays = is_manual && !is_only_change;
                // The value below a rotation would be current again if that were undone.
                let is_passed = stays && version.rotated;
                if stays && !is_passed || version.created_at < since || is_same(&stable_file.payload) {
                    break;
                }
                version.rejected = !is_passed;
                has_changed |= version.rejected;
            }
            if has_changed {
                self.put_file_object(file_object);
            }
        }
    }

    /// Stops the side of a traffic split (canary or stable) that a new task spec discards. If this were left to a later
    /// log entry, those tasks would receive an unweighted share of the traffic in the meantime.
    pub(super) fn stop_discarded_tasks(&mut self, old: &Service, new: &Service) -> Result<(), StaleProposal> {
        if old.traffic_split().is_none() || new.spec_version == old.spec_version {
            return Ok(());
        }
        let is_canary = |task: &Task| task.spec_version == old.spec_version;
        let returns = old.stable_revision().is_some_and(|it| it.spec.task == new.spec.task);
        let is_promoted = old.active_canary().is_none();
        let discards_canary = !is_promoted || returns;
        let wanted_tasks = self.state.tasks_of(old.id).filter(|task| task.is_wanted());
        let (mut discarded, retained): (Vec<_>, Vec<_>) =
            wanted_tasks.cloned().partition(|it| is_canary(it) == discards_canary);
        // When rolling back a promoted canary, stop a task now only if a standby task serves its slot. The normal
        // rollback replaces the rest.
        let served: BTreeSet<_> =
            retained.iter().filter(|task| task.is_serving()).map(|task| task.slot).collect();
        discarded.retain(|task| !(is_promoted && returns) || served.contains(&task.slot));
        discarded.iter().try_for_each(|task| self.set_desired(task.id, Desired::Shutdown))
    }
}

/// Whether a canary differs from its stable revision only in the data of one secret or config.
fn differs_only_in_payload(canary: &TaskSpec, stable: &TaskSpec, file_object: FileObjectId) -> bool {
    let mut task = TaskSpec { force: stable.force, ..canary.clone() };
    for (_, file) in task.containers.iter_mut().flat_map(|it| it.options.file_references_mut()) {
        if let Some(stable_file) =
            stable.matching_file_reference(file).filter(|it| it.file_object == file_object)
        {
            file.version = stable_file.version;
            file.payload = stable_file.payload;
        }
    }
    task == *stable
}
