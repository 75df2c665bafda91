//! Delays the rollout of changed ConfigMaps and Secrets, but never a change of who can reach a workload, or of where its
//! next pod writes.

use super::affected::Translations;
use super::{Planner, key_of, stored};
use crate::translate::Workload;
use rswarm_control::model::{Manifest, ServiceSpec, namespace_of};
use rswarm_control::time::Timestamp;
use std::collections::BTreeSet;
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
                let new = Arc::make_mut(new);
                new.deferred_at = since;
                new.fingerprint = deferral_mark(since);
            }
            self.plan.deferred.extend(since.map(|_| namespace.to_owned()));
        }
        self.plan.deferred.contains(namespace)
    }

    /// Whether the write allows a deferral, which would hold back no new ports, routes, allow lists or volumes.
    pub(super) fn may_defer(
        &self,
        namespace: &str,
        previous: &Translations<'_, '_>,
        workloads: &[Workload<'_>],
    ) -> bool {
        let can_wait = |workload: &Workload<'_>| {
            let new = &workload.service.spec;
            let old = previous.get(&new.name).map(|previous| &previous.service.spec);
            old.is_none_or(|old| old.endpoint == new.endpoint && old.task.mounts().eq(new.task.mounts()))
        };
        let mut held_back =
            workloads.iter().filter(|workload| !self.submitted.contains(&workload.object.key()));
        // Ports and routes move between a pool's frontend and its backends, so those must change together.
        let specs = self.state.services().map(|service| &service.spec);
        let deployed = frontends(specs.filter(|spec| namespace_of(&spec.name) == namespace));
        let keeps_frontends = deployed == frontends(workloads.iter().map(|workload| &workload.service.spec));

        self.write.may_defer
            && keeps_frontends
            && held_back.all(can_wait)
            && !self.has_inherited_deferral(namespace)
    }

    /// Whether a leader of 0.2.0 has deferred a rollout. It does not record which workloads that holds back.
    pub(super) fn has_inherited_deferral(&self, namespace: &str) -> bool {
        let is_inherited = |manifest: &Arc<Manifest>| {
            manifest.deferred_at.is_some() && manifest.fingerprint != deferral_mark(manifest.deferred_at)
        };
        self.state.manifests_in(namespace).any(is_inherited)
    }
}

fn frontends<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<&'a String> {
    specs.filter(|spec| spec.endpoint.frontend().is_some()).map(|spec| &spec.name).collect()
}

/// The `fingerprint` of a ConfigMap or Secret, which shows that the workloads behind this deferral are marked.
fn deferral_mark(since: Option<Timestamp>) -> String {
    since.map(|since| format!("deferred at {}", since.0)).unwrap_or_default()
}
