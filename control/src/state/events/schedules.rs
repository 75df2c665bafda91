//! The events of cron jobs and backups.

use super::{Action, Attributes, EventCollector, Subject, push_if_changed, truncate_error};
use crate::model::{BackupPolicy, CronJob, CronRun, CronRunState};
use crate::schedule::format_utc;
use crate::state::State;
use imbl::ordmap::DiffItem;

impl EventCollector {
    pub(super) fn collect_schedule_events(&mut self, before: &State, after: &State) {
        for change in before.cron_jobs.diff(&after.cron_jobs) {
            match change {
                DiffItem::Add(name, _) => self.add(Subject::CronJob, Action::Create, name, Vec::new()),
                DiffItem::Remove(name, _) => self.add(Subject::CronJob, Action::Remove, name, Vec::new()),
                DiffItem::Update { old, new } => self.collect_cron_events(old.1, new.1),
            }
        }
        for change in before.backup_policies.diff(&after.backup_policies) {
            match change {
                DiffItem::Add(_, policy) => self.add_backup_event(policy, Action::Create, Vec::new()),
                DiffItem::Remove(_, policy) => self.add_backup_event(policy, Action::Remove, Vec::new()),
                DiffItem::Update { old, new } => self.collect_backup_events(old.1, new.1),
            }
        }
    }

    fn collect_cron_events(&mut self, old: &CronJob, new: &CronJob) {
        if (old.version, old.suspended) != (new.version, new.suspended) {
            self.add(
                Subject::CronJob,
                Action::Update,
                &new.name,
                suspension_attributes(old.suspended, new.suspended),
            );
        }
        let is_new = |run: &&CronRun| {
            !old.history
                .iter()
                .any(|it| (it.scheduled_at, it.state, &it.name) == (run.scheduled_at, run.state, &run.name))
        };
        for run in new.history.iter().filter(is_new) {
            let action = match run.state {
                CronRunState::Queued => continue,
                CronRunState::Running => Action::Start,
                CronRunState::Succeeded => Action::Succeed,
                CronRunState::Failed => Action::Fail,
                CronRunState::Replaced => Action::Shutdown,
                CronRunState::Skipped => Action::Skip,
                CronRunState::Missed => Action::Miss,
            };
            let scheduled = format_utc(run.scheduled_at);
            let details =
                attributes([("run", &run.name), ("scheduled", &scheduled), ("message", &run.message)]);
            self.add(Subject::CronJob, action, &new.name, details);
        }
    }

    fn collect_backup_events(&mut self, old: &BackupPolicy, new: &BackupPolicy) {
        if (&old.spec, &old.suspended) != (&new.spec, &new.suspended) {
            self.add_backup_event(
                new,
                Action::Update,
                suspension_attributes(!old.suspended.is_empty(), !new.suspended.is_empty()),
            );
        }
        if let Some(result) = new.last.as_ref().filter(|_| old.last != new.last) {
            let action = if result.error.is_empty() { Action::Succeed } else { Action::Fail };
            self.add_backup_event(new, action, attributes([("error", &result.error)]));
        }
        if new.run.as_ref().is_some_and(|run| old.run.as_ref().is_none_or(|old| old.id != run.id)) {
            self.add_backup_event(new, Action::Start, Vec::new());
        }
        if let Some(result) = new.verified.as_ref().filter(|_| old.verified != new.verified) {
            self.add_backup_event(
                new,
                Action::Verify,
                attributes([("snapshot", &result.snapshot), ("error", &result.error)]),
            );
        }
    }

    fn add_backup_event(&mut self, policy: &BackupPolicy, action: Action, mut details: Attributes) {
        details.extend(attributes([("volume", &policy.volume)]));
        let name = if policy.volume.is_empty() { "cluster" } else { &policy.volume };
        self.add(Subject::Backup, action, name, details);
    }
}

fn suspension_attributes(old: bool, new: bool) -> Attributes {
    let mut changed = Attributes::new();
    push_if_changed(&mut changed, "suspended", old.to_string(), new.to_string());
    changed
}

/// Builds event attributes from name-value pairs, omitting empty values and truncating long ones.
fn attributes<const N: usize>(pairs: [(&str, &String); N]) -> Attributes {
    let present = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    present.map(|(name, value)| (name.to_owned(), truncate_error(value))).collect()
}
