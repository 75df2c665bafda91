//! A default deny NetworkPolicy isolates the default network in addition to the native setting. The network has only
//! the combined value, so the policies record the native one for as long as they exist.

use super::{NativeChange, Planner, stored};
use crate::translate::network::{NetworkPlan, is_default_deny};
use rswarm_control::admission::{DEFAULT_NETWORK, Request};
use rswarm_control::model::{Manifest, qualify};
use std::sync::Arc;

/// Whether an object isolates the default network of its namespace.
pub(super) fn isolates(manifest: &Manifest) -> bool {
    manifest.kind == "NetworkPolicy" && is_default_deny(&stored::parse(manifest))
}

impl Planner<'_> {
    /// Records the native isolation in the namespace's policies, and keeps it when the last of them is removed.
    pub(super) fn keep_native_isolation(&mut self, namespace: &str, network: &mut NetworkPlan) {
        let is_native = self.state.writes_through() && self.is_natively_isolated(namespace);
        if is_native {
            network.keep_isolation();
        }

        for manifest in self.manifests.values_mut().filter(|manifest| manifest.namespace == namespace) {
            let keeps_isolation = is_native && isolates(manifest);
            if manifest.keeps_isolation != keeps_isolation {
                Arc::make_mut(manifest).keeps_isolation = keeps_isolation;
            }
        }
    }

    fn is_natively_isolated(&self, namespace: &str) -> bool {
        if let Some(NativeChange::Request(request)) = &self.write.native_change
            && let Request::UpdateNetwork { isolated, .. } = request.inner()
            && self.write.namespace == namespace
        {
            return *isolated;
        }

        let network = self.baseline.network_by_name(&qualify(namespace, DEFAULT_NETWORK));
        let mut policies = self.baseline.manifests_in(namespace).filter(|manifest| isolates(manifest));
        network.is_some_and(|network| network.isolated) && policies.all(|policy| policy.keeps_isolation)
    }
}
