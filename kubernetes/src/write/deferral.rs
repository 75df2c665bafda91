//! Delays the rollout of changed ConfigMaps and Secrets, but never a change of who can reach a workload.

use super::{Planner, key_of, stored};
use crate::diagnostic::Diagnostics;
use crate::object::Object;
use crate::translate::{Context, Workload, translate};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Planner<'_> {
    /// Marks changed ConfigMaps and Secrets as deferred, which delays their rollout, and returns whether any are. Helm
    /// writes them before the workloads, which would otherwise roll out twice.
    pub(super) fn defer_values(&mut self, namespace: &str, may_defer: bool) -> bool {
        for old in self.state.manifests_in(namespace) {
            let Some(new) = self.manifests.get_mut(&key_of(old)) else { continue };
            let is_changed = new.values != old.values && !super::secrets::is_helm_record(&stored::parse(new));
            let since = old.deferred_at.or(is_changed.then_some(self.now)).filter(|_| may_defer);
            if since != new.deferred_at {
                Arc::make_mut(new).deferred_at = since;
            }
            self.plan.deferred.extend(since.map(|_| namespace.to_owned()));
        }
        self.plan.deferred.contains(namespace)
    }

    /// Whether a deferral would hold back new ports, routes or allow lists of a workload that the write does not submit.
    pub(super) fn ends_deferral(
        &self,
        namespace: &str,
        objects: &[Object],
        workloads: &[Workload<'_>],
    ) -> bool {
        if self.state.manifests_in(namespace).all(|manifest| manifest.deferred_at.is_none()) {
            return false;
        }
        // Stored manifests lack their values, so both translations get the new ones.
        let has_values = |kind: &str| matches!(kind, "ConfigMap" | "Secret");
        let manifests = self.state.manifests_in(namespace).filter(|manifest| !has_values(&manifest.kind));
        let old_objects = Vec::from_iter(manifests.map(|manifest| stored::parse(manifest)));
        let common =
            objects.iter().filter(|object| object.namespace() != namespace || has_values(object.kind()));
        let context = Context::new(namespace, self.state, common.chain(&old_objects));
        let old_workloads = translate(&context, &mut Diagnostics::default()).workloads;
        let old_specs = old_workloads.iter().map(|workload| &workload.service.spec);
        let old_endpoints = BTreeMap::from_iter(old_specs.map(|spec| (&spec.name, &spec.endpoint)));

        let mut held_back =
            workloads.iter().filter(|workload| !self.submitted.contains(&workload.object.key()));
        held_back.any(|workload| {
            let spec = &workload.service.spec;
            old_endpoints.get(&spec.name).is_some_and(|old| **old != spec.endpoint)
        })
    }
}
