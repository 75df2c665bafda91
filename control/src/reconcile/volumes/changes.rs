//! Finds the volumes that the changes since an earlier visit concern.

use crate::rules::volume_use::{VolumeIndex, used_volume_names};
use crate::state::{State, VolumeUser};
use crate::util::diff::{before_and_after, changed_keys};
use std::collections::BTreeSet;

/// The volumes to look at.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangedVolumes {
    All,
    /// These, and the others of their users.
    Around(BTreeSet<String>),
}

impl ChangedVolumes {
    /// The volumes whose record, users or users' tasks differ. Changes of nodes and their reports are rarer, and concern
    /// all.
    pub(crate) fn between(before: &State, after: &State) -> Self {
        if !before.has_same_cluster(after)
            || !before.shares_nodes_with(after)
            || !before.shares_copies_with(after)
        {
            return Self::All;
        }
        let mut services =
            BTreeSet::from_iter(changed_keys(before.service_map(), after.service_map()).copied());
        let tasks = before.all_tasks().diff(after.all_tasks()).map(before_and_after);
        services.extend(tasks.flat_map(|(old, new)| old.into_iter().chain(new)).map(|task| task.service));

        let mut users = BTreeSet::new();
        users.extend(
            changed_keys(before.cron_job_map(), after.cron_job_map()).cloned().map(VolumeUser::CronJob),
        );
        for id in services {
            users.insert(VolumeUser::Service(id));
            let service = after.service(id).or_else(|| before.service(id));
            users.extend(service.and_then(|service| service.run_of.clone()).map(VolumeUser::CronJob));
        }

        let mut names = BTreeSet::from_iter(changed_keys(before.volume_map(), after.volume_map()).cloned());
        for user in &users {
            names.extend(used_volume_names(before, user));
            names.extend(used_volume_names(after, user));
        }
        Self::Around(names)
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Around(names) if names.is_empty())
    }

    /// The index of the volumes to look at.
    pub(crate) fn index(self, state: &State) -> VolumeIndex {
        match self {
            Self::All => VolumeIndex::new(state),
            Self::Around(names) => VolumeIndex::around(state, names),
        }
    }
}
