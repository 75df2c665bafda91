//! Service dependencies, which must be met before a service starts or a deployment updates it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// The services for which a service waits, by name, with the condition for each.
pub type Dependencies = BTreeMap<String, Condition>;

declare! {
    /// The state that a dependency must reach before the dependent service proceeds.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Condition [level 6] [wire dependency::Condition] {
        /// All of the dependency's tasks are running.
        #[default]
        Started = "service_started",
        /// All of the dependency's tasks are running, healthy and ready for connections.
        Healthy = "service_healthy",
        /// The dependency is a job that has completed, or each of its tasks has exited successfully.
        Completed = "service_completed_successfully",
    }
}

/// The shortest dependency cycle through a service: `a → b → a`.
pub fn find_cycle_through<'a>(
    start: &str,
    dependencies: impl Fn(&str) -> Option<&'a Dependencies>,
) -> Option<String> {
    // Maps each visited service to the dependent service from which it was reached.
    let mut reached: BTreeMap<&str, &str> = BTreeMap::new();
    let mut next = VecDeque::from([start]);
    while let Some(name) = next.pop_front() {
        for dependency in dependencies(name).into_iter().flat_map(BTreeMap::keys) {
            if dependency == start {
                let reverse_path = std::iter::successors(Some(name), |at| reached.get(at).copied());
                let mut path: Vec<&str> = [start].into_iter().chain(reverse_path).collect();
                path.reverse();
                return Some(path.join(" → "));
            }
            if let Entry::Vacant(entry) = reached.entry(dependency) {
                entry.insert(name);
                next.push_back(dependency);
            }
        }
    }
    None
}

/// Sorts services topologically, dependencies first (Kahn's algorithm). The second list has the services that are on
/// a cycle or depend on one. Dependencies outside of `services` are ignored.
pub fn dependency_order<'a>(services: &BTreeMap<&'a str, &Dependencies>) -> (Vec<&'a str>, Vec<&'a str>) {
    let mut dependents: BTreeMap<&str, Vec<&'a str>> = BTreeMap::new();
    let mut missing: BTreeMap<&'a str, usize> = services.keys().map(|name| (*name, 0)).collect();
    for (name, dependencies) in services {
        for dependency in dependencies.keys().filter(|dependency| services.contains_key(dependency.as_str()))
        {
            dependents.entry(dependency).or_default().push(name);
            *missing.entry(name).or_default() += 1;
        }
    }
    let mut order: Vec<&str> =
        missing.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name).collect();
    let mut next = 0;
    while let Some(name) = order.get(next).copied() {
        for dependent in dependents.remove(name).unwrap_or_default() {
            let count = missing.entry(dependent).or_default();
            *count -= 1;
            order.extend((*count == 0).then_some(dependent));
        }
        next += 1;
    }
    (order, missing.into_iter().filter(|(_, count)| *count > 0).map(|(name, _)| name).collect())
}
