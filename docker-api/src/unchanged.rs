//! Tracks services that received a no-op update. In Docker, every update leaves a previous spec, even an identical one,
//! and Shepherd reads it after each of its updates. The cluster only stores specs that differ.

use rswarm_control::ServiceId;
use rswarm_control::model::{Revision, Service};
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// The maximum number of services tracked. Clients read back immediately, so evicting the oldest is harmless.
const SERVICES_MAX: usize = 1024;

/// The services without a previous spec that clients of this API have updated.
#[derive(Default)]
pub(crate) struct NoOpUpdates(Mutex<VecDeque<ServiceId>>);

impl NoOpUpdates {
    pub(crate) fn record_update(&self, before: &Service) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !before.previous.is_empty() || known.contains(&before.id) {
            return;
        }
        if known.len() == SERVICES_MAX {
            known.pop_front();
        }
        known.push_back(before.id);
    }

    /// Fills in the previous spec that Docker would report.
    pub(crate) fn fill_previous_spec(&self, service: &mut Service) {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if service.previous.is_empty() && known.contains(&service.id) {
            service.previous.push(Revision {
                number: service.revision,
                author: String::new(),
                since: service.meta.updated_at,
                replaced_at: service.meta.updated_at,
                settled: true,
                spec: service.spec.clone(),
            });
        }
    }
}
