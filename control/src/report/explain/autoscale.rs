//! Adds a service's autoscaling policy and decisions to its explanation.

use super::{Explanation, HistoryEntry};
use crate::model::Service;
use crate::reconcile::autoscale::suspension;

pub(super) fn add_autoscaling_details(service: &Service, explanation: &mut Explanation) {
    let Some(autoscale) = &service.autoscale else { return };
    if service.is_idle() && !service.is_waiting_for_dependencies() {
        explanation.summary = "is idle, and starts with its next HTTP request".into();
    }
    explanation
        .facts
        .push(("Autoscaling", suspension(service).unwrap_or_else(|| autoscale.policy.to_string())));
    explanation.history.extend(autoscale.decisions.iter().map(|decision| {
        HistoryEntry {
            at: decision.at,
            index: 0,
            subject: service.spec.name.clone(),
            event: format!("scaled from {} to {}", decision.from, decision.to),
            author: decision
                .author
                .as_deref()
                .map_or("autoscaler", |it| if it.is_empty() { "unknown" } else { it })
                .into(),
            reason: decision.reason.clone(),
        }
    }));
    explanation.history.sort_by_key(|entry| entry.at);
}
