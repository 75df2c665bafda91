//! Tracks services that received a no-op update. Docker sets `PreviousSpec` on every update, even a no-op, and the
//! Shepherd image updater reads it after each update. rswarm only stores a previous spec that differs.

use rswarm_control::ServiceId;
use rswarm_control::model::{Revision, Service};
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// The maximum number of services tracked. Clients read back immediately, so evicting the oldest is harmless.
const SERVICES_MAX: usize = 1024;

/// Services that were updated through this API but have no stored previous spec.
#[derive(Default)]
pub(crate) struct NoOpUpdates(Mutex<VecDeque<ServiceId>>);

impl NoOpUpdates {
    pub(crate) fn record_update(&self, before: &Service) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !before.previous.is_empty() || cache.contains(&before.id) {
            return;
        }
        if cache.len() == SERVICES_MAX {
            cache.pop_front();
        }
        cache.push_back(before.id);
    }

    /// Fills in the previous spec that Docker would report.
    pub(crate) fn fill_previous_spec(&self, service: &mut Service) {
        let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if service.previous.is_empty() && cache.contains(&service.id) {
            service.previous.push(Revision {
                number: service.revision,
                author: String::new(),
                since: service.meta.updated_at,
                replaced_at: service.meta.updated_at,
                settled: true,
                unpromoted: false,
                record: None,
                spec: service.spec.clone(),
            });
        }
    }
}
