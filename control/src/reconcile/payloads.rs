//! Garbage-collects unused versions of secrets and configs, with their data.

use crate::ids::PayloadId;
use crate::model::Task;
use crate::reconcile::plan::PlanBuilder;
use crate::state::{Change, State};
use crate::time::Timestamp;
use crate::util::diff::before_and_after;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The last search, if it found nothing to collect.
#[derive(Default)]
struct CollectionCache(Option<EmptySearch>);

struct EmptySearch {
    /// The latest state for which the result holds.
    state: State,
    expires_at: Option<Timestamp>,
    /// The payloads that stay only while something refers to them: all but those that are only current versions.
    collectable: BTreeSet<PayloadId>,
}

pub(crate) fn collect_unused(builder: &mut PlanBuilder) {
    let now = builder.now;
    let (cache, state) = builder.cache_and_state::<CollectionCache>();
    let last = cache.0.take().filter(|last| last.holds_for(state, now));
    let expires_at = match last {
        Some(last) => cache.0.insert(EmptySearch { state: state.clone(), ..last }).expires_at,
        None => {
            let unused = state.unused_payloads(now);
            if unused.is_empty() {
                let collectable = collectable_payloads(state);
                cache.0 = Some(EmptySearch { state: state.clone(), expires_at: unused.next, collectable });
            } else {
                builder.propose(Change::DropPayloads);
            }
            unused.next
        }
    };
    expires_at.into_iter().for_each(|at| builder.wake_at(at));
}

fn collectable_payloads(state: &State) -> BTreeSet<PayloadId> {
    let mut collectable = BTreeSet::from_iter(state.payloads().map(|payload| payload.id));
    for file_object in state.file_objects() {
        collectable.remove(&file_object.current_version().1.payload);
    }
    for file_object in state.file_objects() {
        let (current, _) = file_object.current_version();
        let others = file_object.versions.iter().filter(|(number, _)| **number != current);
        collectable.extend(others.map(|(_, version)| version.payload));
    }
    collectable
}

impl EmptySearch {
    fn holds_for(&self, state: &State, now: Timestamp) -> bool {
        let before = &self.state;
        before.shares_payloads_with(state)
            && self.expires_at.is_none_or(|at| now < at)
            && (self.collectable.is_empty() || self.has_same_references(state))
    }

    fn has_same_references(&self, after: &State) -> bool {
        let before = &self.state;
        self.refer_alike(before.service_map(), after.service_map(), |service| service.payload_ids().collect())
            && self.refer_alike(before.cron_job_map(), after.cron_job_map(), |job| {
                job.job.task.payload_ids().collect()
            })
            && self.refer_alike(before.release_map(), after.release_map(), |release| {
                release.payload_ids().collect()
            })
            && self.refer_alike(before.manifest_map(), after.manifest_map(), |manifest| {
                manifest.values.values().copied().collect()
            })
            && self.refer_alike(before.all_tasks(), after.all_tasks(), |task| own_references(after, task))
    }

    /// Whether each object refers to the same collectable payloads in both tables.
    fn refer_alike<K: Ord, V: PartialEq>(
        &self,
        before: &OrdMap<K, Arc<V>>,
        after: &OrdMap<K, Arc<V>>,
        references: impl Fn(&V) -> BTreeSet<PayloadId>,
    ) -> bool {
        before.diff(after).map(before_and_after).all(|(old, new)| {
            let [old, new] =
                [old, new].map(|object| object.map(|object| references(object)).unwrap_or_default());
            !old.symmetric_difference(&new).any(|payload| self.collectable.contains(payload))
        })
    }
}

/// The payloads that a task needs although its service does not.
fn own_references(state: &State, task: &Task) -> BTreeSet<PayloadId> {
    let mut payloads = BTreeSet::from_iter(task.spec.payload_ids().filter(|_| task.is_live()));
    if let Some(service) = state.service(task.service).filter(|_| !payloads.is_empty()) {
        for payload in service.payload_ids() {
            payloads.remove(&payload);
        }
    }
    payloads
}
