//! How long rollouts wait to see that their tasks stay up.

use crate::model::UpdateConfig;
use crate::state::State;
use std::time::Duration;

/// How long a task must have run to count as stable.
pub(crate) const STABILITY_PERIOD: Duration = Duration::from_secs(5);

/// How long all tasks must have run before a rollout succeeds.
pub(crate) fn stability_wait(state: &State) -> Duration {
    configured_stability_period(state).unwrap_or(STABILITY_PERIOD)
}

/// How long an update watches its new tasks before it continues.
pub(crate) fn monitor_wait(state: &State, config: &UpdateConfig) -> Duration {
    let is_default = config.monitor == UpdateConfig::default().monitor;
    configured_stability_period(state).filter(|_| is_default).unwrap_or(config.monitor)
}

fn configured_stability_period(state: &State) -> Option<Duration> {
    state.cluster()?.settings.stability_period
}
