//! Services with priorities, and services in a namespace with a quota.

use super::World;
use rswarm_control::State;
use rswarm_control::admission::Request;
use rswarm_control::model::{Namespace, QuotaResource, Scheduling, ServiceSpec, namespace_of, qualify};
use rswarm_control::reconcile::namespaces::NamespaceAction;

const NAMESPACE: &str = "team";
const SERVICES_MAX: usize = 2;

impl World {
    /// Gives some new services a priority, and moves some that refer to no other object into the namespace.
    pub(super) fn choose_namespace_and_priority(&mut self, spec: &mut ServiceSpec, networks: &[String]) {
        if !self.options.operations || self.log.committed_state.feature_level() < 7 {
            return;
        }
        let mut rng = super::rng::Rng::new(self.request_rng().below(u64::MAX));
        if rng.percent(40) {
            let priority = rng.below(3) as u32 * 50;
            let preempts = rng.percent(80);
            spec.scheduling = Some(Scheduling { priority, preempts, max_disrupted: 0 });
        }
        if !self.log.committed_state.has_namespace(NAMESPACE) {
            let quota = [(QuotaResource::Services.to_string(), SERVICES_MAX as u64)].into();
            let namespace = Namespace { name: NAMESPACE.into(), quota, ..Namespace::default() };
            let action = NamespaceAction::Create(Box::new(namespace));
            self.request(Request::ChangeNamespace { name: NAMESPACE.into(), action }, None);
        } else if networks.is_empty() && spec.depends_on.is_empty() && rng.percent(50) {
            spec.name = qualify(NAMESPACE, &spec.name);
        }
    }
}

/// Whether the namespace is within its quota.
pub(super) fn is_within_quota(state: &State) -> bool {
    state.services().filter(|service| namespace_of(&service.spec.name) == NAMESPACE).count() <= SERVICES_MAX
}
