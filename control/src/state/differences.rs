//! What differs between two states. If one was derived from the other, the cost depends only on the number of changes.

use super::State;
use crate::model::{Manifest, Task};
use crate::util::diff::before_and_after;
use std::sync::Arc;

impl State {
    /// The Kubernetes objects that `later` has added, changed or removed.
    pub fn changed_manifests<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a Arc<Manifest>> {
        let changes = self.manifest_map().diff(later.manifest_map()).map(before_and_after);
        changes.filter_map(|(old, new)| new.or(old))
    }

    /// The tasks that `later` has added, changed or removed.
    pub fn changed_tasks<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a Arc<Task>> {
        let changes = self.all_tasks().diff(later.all_tasks()).map(before_and_after);
        changes.filter_map(|(old, new)| new.or(old))
    }

    /// Whether `later` has other nodes, or other services in a namespace; `None` stands for all namespaces.
    pub fn has_other_nodes_or_services(&self, later: &Self, namespace: Option<&str>) -> bool {
        let changes = self.service_map().diff(later.service_map()).map(before_and_after);
        let mut services = changes.filter_map(|(old, new)| new.or(old));
        self.node_map().diff(later.node_map()).next().is_some()
            || services.any(|service| {
                namespace.is_none_or(|name| crate::model::namespace_of(&service.spec.name) == name)
            })
    }
}
