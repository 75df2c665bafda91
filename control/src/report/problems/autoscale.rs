//! Services that cannot follow their autoscaling policy.

use super::{Kind, Problem, Severity, Subject};
use crate::model::{Service, namespace_of};
use crate::reconcile::quota::{self, Amounts};
use crate::state::State;
use crate::{reconcile::autoscale, reconcile::namespaces, rules::support};
use std::cell::LazyCell;
use std::collections::BTreeMap;

pub(super) fn autoscale_problems(state: &State) -> Vec<Problem> {
    let unsupported = LazyCell::new(|| support::check_autoscaling(state).err().map(|it| it.to_string()));
    let mut demands = BTreeMap::new();
    let mut full_quota = |service: &Service| {
        let has_headroom = service.effective_mode() != service.peak_mode();
        let namespace = state
            .namespace(namespace_of(&service.spec.name))
            .filter(|it| has_headroom && !it.quota.is_empty())?;
        let used =
            *demands.entry(&namespace.name).or_insert_with(|| namespaces::demand(state, &namespace.name));
        let (resource, _) =
            quota::first_exceeded_limit(namespace, used, Amounts::of_task(&service.spec.task), false)?;
        Some(format!("cannot scale up: namespace {} has reached its {resource} quota", namespace.name))
    };
    // A service that a user has stopped is not a problem.
    let services =
        state.services().filter(|it| it.autoscale.is_some() && it.peak_mode().replicas() != Some(0));
    let problems = services.filter_map(|service| {
        let conflict = || autoscale::conflict(state, service).filter(|_| service.pending.is_none());
        let message = autoscale::suspension(service)
            .or_else(|| conflict().map(|reason| format!("autoscaling is paused: {reason}")))
            .or_else(|| (*unsupported).clone())
            .or_else(|| full_quota(service))?;
        Some(Problem {
            severity: Severity::Warning,
            kind: Kind::Autoscale,
            subject: Subject::Service(service.spec.name.clone(), service.id),
            since: None,
            message,
            command: format!("rswarm why {}", service.spec.name),
        })
    });
    problems.collect()
}
