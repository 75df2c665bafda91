//! Prepares this machine for a shutdown: stops its tasks and hands over leadership.

use crate::membership::Daemon;
use anyhow::Result;
use rswarm_agent::shutdown::{running_tasks, stop_containers};
pub use rswarm_proto::v1::PrepareShutdownRequest;
use std::time::Duration;
use tokio::sync::Mutex;

/// How long the transfer of leadership may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Stops the tasks of a running daemon, and returns how many there were.
pub(crate) async fn stop_tasks(daemon: &Daemon) -> Result<usize> {
    // A second request waits for the first, instead of cutting its connection draining short.
    static IN_PROGRESS: Mutex<()> = Mutex::const_new(());
    let _exclusive = IN_PROGRESS.lock().await;
    let host = &daemon.host_services;
    let tasks = running_tasks(&host.executor).len();
    tracing::info!(tasks, "the machine is shutting down: stopping tasks");
    if let Ok(member) = daemon.member() {
        member.agent().shut_down().await;
        // Transfer leadership last, so that an election does not delay connection draining.
        if let Some(manager) = member.manager().filter(|manager| manager.leadership().is_some())
            && let Ok(Err(error)) =
                tokio::time::timeout(TRANSFER_TIMEOUT, manager.cluster().log().transfer_leadership(None))
                    .await
        {
            tracing::info!(reason = %error, "leadership was not transferred");
        }
    }
    stop_containers(&host.executor, &host.config.run_dir).await?;
    tracing::info!(tasks, "all tasks have stopped");
    Ok(tasks)
}
