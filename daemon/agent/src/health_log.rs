//! The results of each container's last health checks, for `docker inspect`.

use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How many health check results are kept per container, as in Docker.
const RESULTS_MAX: usize = 5;

/// The health logs of this node, by container. They are lost when the daemon restarts.
#[derive(Clone, Default)]
pub struct HealthLogs(Arc<Mutex<BTreeMap<String, pb::HealthLog>>>);

impl HealthLogs {
    /// Adds the result of a check. Failures in the start period are not part of the failing streak.
    pub fn record(&self, container: &str, result: pb::health_log::Result, is_starting: bool) {
        let mut logs = self.lock();
        let log = logs.entry(container.to_owned()).or_default();
        log.failing_streak =
            if result.healthy || is_starting { 0 } else { log.failing_streak.saturating_add(1) };
        if log.results.len() == RESULTS_MAX {
            log.results.remove(0);
        }
        log.results.push(result);
    }

    /// The log of a container, if it has been checked.
    pub fn get(&self, container: &str) -> Option<pb::HealthLog> {
        self.lock().get(container).cloned()
    }

    /// Drops the logs of containers that no longer exist.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.lock().retain(|container, _| exists(container));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, pb::HealthLog>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
