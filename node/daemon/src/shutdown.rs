//! Prepares this machine for a shutdown: stops its tasks and hands over leadership.

use crate::agent::shutdown::{running, stop_containers};
use crate::config::Config;
use crate::membership::Daemon;
use crate::systemd;
use anyhow::Result;
pub use rswarm_proto::v1::PrepareShutdownRequest;
use std::time::Duration;
use tokio::sync::Mutex;

/// How long the transfer of leadership may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Stops the tasks of a running daemon, and returns how many there were.
pub(crate) async fn prepare(daemon: &Daemon) -> Result<usize> {
    // A second request waits for the first, instead of cutting its connection draining short.
    static IN_PROGRESS: Mutex<()> = Mutex::const_new(());
    let _exclusive = IN_PROGRESS.lock().await;
    let host = &daemon.host_services;
    let tasks = running(&host.executor).len();
    tracing::info!(tasks, "the machine is shutting down: stopping tasks");
    if let Ok(member) = daemon.member() {
        member.agent().shut_down().await;
        // Last, so that no election delays the draining.
        if let Some(manager) = member.manager().filter(|manager| manager.leadership().is_some())
            && let Ok(Err(error)) =
                tokio::time::timeout(TRANSFER_TIMEOUT, manager.cluster().log().transfer(None)).await
        {
            tracing::info!(reason = %error, "leadership stays here");
        }
    }
    stop_containers(&host.executor, &host.config.run_dir).await?;
    tracing::info!(tasks, "all tasks have stopped");
    Ok(tasks)
}

/// Stops the containers of a node whose daemon is not running, and returns how many there were.
///
/// # Errors
/// If a daemon uses the directories, or a container cannot be stopped.
pub async fn without_daemon(mut config: Config) -> Result<usize> {
    if !tokio::fs::try_exists(config.run_dir.join("containers")).await? {
        return Ok(0);
    }
    // An empty directory would have no containers, and report success.
    anyhow::ensure!(
        tokio::fs::try_exists(config.state_dir.join("containers")).await?,
        "{} is not the state directory of the daemon that used {}: pass --state-dir",
        config.state_dir.display(),
        config.run_dir.display()
    );
    let _locks = crate::daemon::lock(&config)?;
    // No container is started, so no runtime is checked and no cgroup is created. Each container knows its own.
    config.runtime = None;
    let executor = crate::daemon::open_executor(&config, "/dev/null").await?;
    let tasks = running(&executor).len();
    systemd::with_extended_timeout(stop_containers(&executor, &config.run_dir)).await?;
    Ok(tasks)
}
