//! The stop grace period of a task.

use super::TaskSpec;
use std::time::Duration;

impl TaskSpec {
    /// The longest grace period of the containers; `None` without containers.
    pub fn stop_grace(&self) -> Option<Duration> {
        self.containers.iter().map(|container| container.stop_grace).max()
    }

    /// Returns the spec with its stop grace periods capped at `grace`.
    pub(crate) fn with_max_stop_grace(&self, grace: Duration) -> Self {
        let mut spec = self.clone();
        for container in &mut spec.containers {
            container.stop_grace = container.stop_grace.min(grace);
        }
        spec
    }
}
