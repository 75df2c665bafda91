//! Adjusts replica counts to load and schedules, with the algorithm of the Kubernetes Horizontal Pod Autoscaler. Only a
//! changed count enters the log. A new leader lacks the recent load, so it waits one window before it scales down.

mod metrics;
mod policy;
#[cfg(test)]
mod tests;
mod tracker;

pub use policy::{check_policy, parse_cpu_target};
pub(crate) use policy::{conflict, replica_conflict, route_conflict, suspension, warning};

use crate::ids::ServiceId;
use crate::model::{Service, namespace_of};
use crate::reconcile::namespaces;
use crate::rules::load::LoadReports;
use crate::state::{Change, State, Transaction};
use crate::time::{Timestamp, WallTime};
use metrics::Recommendation;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tracker::{Inputs, Tracker};

/// How long to wait for a wake-up (a scale from zero) to commit before proposing it again.
const WAKE_RETRY: Duration = Duration::from_millis(500);

/// The leader's in-memory state for all autoscaled services.
#[derive(Clone, Debug, Default)]
pub struct Autoscaler {
    trackers: BTreeMap<ServiceId, Tracker>,
    /// When a wake-up was last proposed for each idle service.
    wakes: BTreeMap<ServiceId, Timestamp>,
}

impl Autoscaler {
    /// Returns the replica count changes to propose now. They are independent, and each is rejected as stale if its
    /// service has changed in the meantime.
    pub fn evaluate(
        &mut self,
        state: &State,
        reports: &LoadReports,
        now: Timestamp,
        wall: WallTime,
    ) -> Vec<Change> {
        self.trackers.retain(|id, _| {
            state.service(*id).and_then(|it| it.autoscale.as_ref()).is_some_and(|it| !it.is_suspended)
        });
        let mut changes = Vec::new();
        let mut projection = None;
        for service in state.services() {
            let Some(autoscale) = service.autoscale.as_deref().filter(|it| !it.is_suspended) else {
                continue;
            };
            let tracker = self.trackers.entry(service.id).or_default();
            let mut recommendation = tracker.decide(&Inputs {
                state,
                service,
                autoscale,
                reports,
                now,
                wall,
                gateways: OnceCell::new(),
            });
            // The first replica skips the quota check. If the quota is exhausted, its task waits and `status` reports
            // that.
            let granted = autoscale.replicas.max(1);
            if recommendation.replicas > granted
                && state.namespace(namespace_of(&service.spec.name)).is_some_and(|it| !it.quota.is_empty())
            {
                let projection = projection
                    .get_or_insert_with(|| Transaction::new(state.clone(), state.applied_index() + 1, now));
                limit_to_quota(projection, service, granted, &mut recommendation);
            }
            if recommendation.replicas != autoscale.replicas {
                changes.push(scale(service, recommendation.clone()));
            }
            tracker.reason = recommendation.reason;
        }
        changes
    }

    /// The change that starts an idle service for a client's request. Concurrent calls yield one change. For a running
    /// service, the call restarts the idle timeout.
    pub fn wake(
        &mut self,
        state: &State,
        service: ServiceId,
        client: &str,
        now: Timestamp,
    ) -> Option<Change> {
        self.trackers.entry(service).and_modify(|it| it.requested_at = now);
        self.wakes.retain(|_, at| (*at..at.after(WAKE_RETRY)).contains(&now));
        let service = state.service(service).filter(|it| it.is_idle() && !self.wakes.contains_key(&it.id))?;
        self.wakes.insert(service.id, now);
        Some(scale(service, tracker::wake_recommendation(client)))
    }

    /// Describes a service's latest load, and anything that limits its replica count.
    pub fn describe(&self, service: ServiceId) -> Option<String> {
        self.trackers.get(&service).map(|it| it.reason.clone())
    }
}

fn scale(service: &Service, Recommendation { replicas, reason }: Recommendation) -> Change {
    Change::SetReplicas {
        service: service.id,
        version: Some(service.meta.version),
        replicas,
        reason,
        author: None,
    }
}

/// Lowers `recommendation` to the highest replica count that the namespace quota allows, and applies it to
/// `projection`, so that later services see the reduced quota.
fn limit_to_quota(
    projection: &mut Transaction,
    service: &Service,
    granted: u32,
    recommendation: &mut Recommendation,
) {
    let change = |replicas| scale(service, Recommendation { replicas, reason: String::new() });
    let fits_quota = |replicas: &u32| namespaces::check(&projection.state, &[change(*replicas)]).is_ok();
    let counts = Vec::from_iter(granted + 1..=recommendation.replicas);
    // Try one extra replica before the binary search: an exhausted quota recurs on every evaluation, and then costs
    // only one check.
    let allowed =
        granted + if fits_quota(&(granted + 1)) { counts.partition_point(fits_quota) as u32 } else { 0 };
    if allowed < recommendation.replicas {
        recommendation.replicas = allowed;
        recommendation.reason += &format!("; the namespace's quota allows only {allowed}");
    }
    // The version check cannot fail, because each service is visited only once.
    let _ = projection.apply(&change(allowed));
}
