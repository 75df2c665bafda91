//! Indexes by volume name, so that a decision about one volume does not have to visit all services and nodes.

use super::State;
use crate::ids::{NodeId, ServiceId};
use crate::model::{CronJob, Mount, STACK_LABEL, Service, VolumeReport, sibling};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// Something that can mount a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VolumeUser {
    Service(ServiceId),
    CronJob(String),
}

impl State {
    /// Everything that mounts a named volume or a host path with this name, and possibly more.
    pub(crate) fn possible_volume_users(&self, name: &str) -> Vec<&VolumeUser> {
        let mut found = Vec::new();
        let mut bound = Bound::Included(name);
        while let Some((prefix, users)) =
            self.volume_users.range::<_, str>((Bound::Unbounded, bound)).next_back()
        {
            let shared = common_prefix(name, prefix);
            bound = if shared == prefix {
                found.extend(users);
                Bound::Excluded(shared)
            } else {
                Bound::Included(shared)
            };
        }
        found
    }

    /// The volumes whose names start with `prefix` and that some node has reported, with those nodes.
    pub(crate) fn copy_holders<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a (String, NodeId)> {
        let from = self.copy_holders.range((prefix.to_owned(), NodeId(0))..);
        from.take_while(move |(name, _)| name.starts_with(prefix))
    }

    pub(super) fn put_cron_job(&mut self, job: Arc<CronJob>) {
        let old = self.cron_jobs.insert(job.name.clone(), job.clone());
        self.index_cron_volumes(&job.name, old.as_deref(), Some(&job));
    }

    pub(super) fn delete_cron_job(&mut self, name: &str) {
        let old = self.cron_jobs.remove(name);
        self.index_cron_volumes(name, old.as_deref(), None);
    }

    fn index_cron_volumes(&mut self, name: &str, old: Option<&CronJob>, new: Option<&CronJob>) {
        let [old, new] = [old, new].map(|job| {
            job.filter(|job| job.job.task.mounts().next().is_some()).map(CronJob::placeholder_service)
        });
        self.index_volume_user(VolumeUser::CronJob(name.to_owned()), old.as_ref(), new.as_ref());
    }

    pub(super) fn index_volume_user(
        &mut self,
        user: VolumeUser,
        old: Option<&Service>,
        new: Option<&Service>,
    ) {
        let [old, new] = [old, new].map(|service| service.map(name_prefixes).unwrap_or_default());
        for prefix in old.difference(&new) {
            let Some(users) = self.volume_users.get_mut(prefix) else { continue };
            users.remove(&user);
            if users.is_empty() {
                self.volume_users.remove(prefix);
            }
        }
        for prefix in new.difference(&old) {
            self.volume_users.entry(prefix.clone()).or_default().insert(user.clone());
        }
    }

    pub(super) fn put_volume_report(&mut self, report: Arc<VolumeReport>) {
        let node = report.node;
        self.change_copies(node, |state| drop(state.volume_reports.insert(node, report)));
    }

    /// Changes what a node has reported about its volumes.
    pub(super) fn change_copies(&mut self, node: NodeId, change: impl FnOnce(&mut Self)) {
        let names = |state: &Self| BTreeSet::from_iter(state.copies_on(node).map(|copy| copy.name));
        let old = names(self);
        change(self);
        let new = names(self);
        for name in old.difference(&new) {
            self.copy_holders.remove(&(name.clone(), node));
        }
        self.copy_holders.extend(new.difference(&old).map(|name| (name.clone(), node)));
    }
}

/// How the names of a service's volumes begin, in any of its slots. `rules::volume_use` derives the whole names.
fn name_prefixes(service: &Service) -> BTreeSet<String> {
    let mut prefixes = BTreeSet::new();
    for mount in service.spec.task.mounts() {
        match mount {
            Mount::Volume { source, .. } if !source.is_empty() => {
                let literal = source.split_once("{{").map_or(source.as_str(), |(literal, _)| literal);
                prefixes.insert(literal.to_owned());
            }
            Mount::Bind { .. } => {
                prefixes.insert(format!("{}:", service.host_path_owner()));
                prefixes.insert(format!("{}.", service.spec.name));
            }
            Mount::Volume { .. } | Mount::Tmpfs { .. } => {}
        }
    }
    prefixes
}

fn common_prefix<'a>(one: &'a str, other: &str) -> &'a str {
    let length = one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
    &one[..one.floor_char_boundary(length)]
}

impl Service {
    /// The stack or workload whose services share the host paths that this one mounts.
    pub(crate) fn host_path_owner(&self) -> String {
        let declared = self.declaration.as_ref().map(|declaration| declaration.owner.clone());
        let labeled = || self.spec.labels.get(STACK_LABEL).map(|stack| sibling(&self.spec.name, stack));
        declared.or_else(labeled).unwrap_or_else(|| self.workload_name().clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_users_of_a_name_are_those_of_its_prefixes(
            prefixes in prop::collection::btree_set("[abéè]{0,4}", 0..30),
            name in "[abéè]{0,5}",
        ) {
            let mut state = State::default();
            for prefix in &prefixes {
                state.volume_users.entry(prefix.clone()).or_default().insert(VolumeUser::CronJob(prefix.clone()));
            }
            let matching = prefixes.into_iter().filter(|prefix| name.starts_with(prefix));
            let expected = BTreeSet::from_iter(matching.map(VolumeUser::CronJob));
            prop_assert_eq!(BTreeSet::from_iter(state.possible_volume_users(&name).into_iter().cloned()), expected);
        }
    }
}
