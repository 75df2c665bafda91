//! Enforces a [`SkewLimit`]: counts a service's tasks in each topology domain that has an eligible node.

use super::node_set::NodeSet;
use crate::ids::ServiceId;
use crate::model::SkewLimit;
use std::collections::BTreeMap;

pub(super) struct SkewCounter {
    limit: SkewLimit,
    /// The limit's topology key, as an index into the candidate group's `topology_columns`.
    pub(super) column: usize,
    tasks_per_domain: BTreeMap<u32, u32>,
    domain_tasks_min: u32,
}

impl SkewCounter {
    pub(super) fn new(limit: &SkewLimit, column: usize) -> Self {
        Self { limit: limit.clone(), column, tasks_per_domain: BTreeMap::new(), domain_tasks_min: 0 }
    }

    /// Recounts the service's tasks in each topology domain. `domain_of` takes the index of a node, and returns `None`
    /// if that node is not eligible.
    pub(super) fn count(
        &mut self,
        nodes: &NodeSet,
        service: ServiceId,
        domain_of: impl Fn(usize) -> Option<u32>,
    ) {
        self.tasks_per_domain.clear();
        for (index, capacity) in nodes.capacities.iter().enumerate() {
            if let Some(domain) = domain_of(index) {
                *self.tasks_per_domain.entry(domain).or_default() +=
                    capacity.remaining_task_counts(service).0;
            }
        }
        self.domain_tasks_min = self.tasks_per_domain.values().copied().min().unwrap_or(0);
    }

    /// Whether another task on a node would exceed the max skew. `domains` holds the node's domain for each topology
    /// key.
    pub(super) fn is_reached(&self, domains: &[u32]) -> bool {
        self.tasks_per_domain
            .get(&domains[self.column])
            .is_some_and(|count| count - self.domain_tasks_min >= self.limit.max_skew)
    }

    /// Why the limit excludes a node, as shown to users before a suffix such as "on 3 nodes".
    pub(super) fn message(&self) -> String {
        format!("max skew of {} over {} reached", self.limit.max_skew, self.limit.topology_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Availability;
    use crate::testing::{Testbed, spec, with_task};

    #[test]
    fn tasks_wait_rather_than_exceed_the_skew_among_eligible_nodes() {
        for (key, max_skew, expected) in
            [("node.labels.zone", 1, 3), ("node.labels.zone", 2, 4), ("node.hostname", 1, 5)]
        {
            let mut testbed = Testbed::new();
            let [small, ..] =
                [("n1", 100, "a"), ("n2", 900, "b"), ("n3", 900, "b")].map(|(name, memory, zone)| {
                    let node = testbed.node(name, memory);
                    testbed.alter(node, |it| it.labels = [("zone".into(), zone.into())].into());
                    node
                });
            testbed.upgrade();
            let service = testbed.service(with_task(spec("web", 8), |task| {
                task.resources.reservations.memory_bytes = 64 << 20;
                task.placement.skew_limits.push(SkewLimit { topology_key: key.into(), max_skew });
            }));
            testbed.tick();
            let (placed, waiting): (Vec<_>, Vec<_>) =
                testbed.tasks(service).into_iter().partition(|it| it.node.is_some());
            assert_eq!(placed.len(), expected, "{key}");
            assert!(waiting[0].note.contains("max skew"), "{}", waiting[0].note);
            testbed.alter(small, |it| it.availability = Availability::Pause);
            testbed.tick();
            assert!(testbed.tasks(service).iter().all(|it| it.node.is_some()));
        }
    }
}
