//! Reports running tasks that hit their PID limit, which their programs see only as a failed `fork`.

use rswarm_base::timer::sleep_coalesced;
use rswarm_containers::executor::{Executor, pid_limit_warning};
use rswarm_control::ids::ContainerId;
use rswarm_control::worker::Observation;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Warns when a task hits its PID limit, and clears the warning when the limit changes. Runs until the agent stops.
pub(super) async fn watch(executor: Arc<Executor>, observations: mpsc::Sender<(ContainerId, Observation)>) {
    // Take a baseline, because the counters never reset, and earlier hits may have been against a different limit.
    let mut previous = executor.pid_limit_hits().await;
    loop {
        sleep_coalesced(POLL_INTERVAL).await;
        let current = executor.pid_limit_hits().await;
        for (id, &(hits, limit)) in &current {
            let (known_hits, known_limit) = previous.get(id).copied().unwrap_or((0, limit));
            let warning = match id.parse::<ContainerId>().ok() {
                Some(task) if limit != known_limit => (task, Observation::Warning(String::new())),
                Some(task) if hits > known_hits => (task, Observation::Warning(pid_limit_warning(limit))),
                _ => continue,
            };
            if observations.send(warning).await.is_err() {
                return;
            }
        }
        previous = current;
    }
}
