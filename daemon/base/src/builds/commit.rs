//! Pauses a task while the builder saves its files. The task is unpaused even if the client disconnects or the daemon
//! is restarted meanwhile.

use crate::host::HostServices;
use anyhow::{Context as _, Result};
use rswarm_containers::executor::{Error, Executor};
use rswarm_proto::v1 as pb;
use std::path::Path;
use tokio::sync::Mutex;

/// The file in the run directory with the ID of the container that a commit has paused.
const PAUSED_FILE: &str = "paused-for-commit";

/// Saves the files of a running or exited container as an image. `image_holder` names the lease on its image.
pub async fn commit(
    mut host: HostServices,
    namespace: Option<String>,
    id: String,
    image_holder: String,
    options: pb::CommitOptions,
) -> Result<pb::BuildResult> {
    let builder = host.builder.clone();
    let owner = namespace.clone();
    host.builder =
        crate::background::spawn_blocking(move || builder.for_namespace(owner.as_deref())).await??;
    // Run one commit at a time, so that no commit unpauses a task that another is still reading.
    static IN_PROGRESS: Mutex<()> = Mutex::const_new(());
    let exclusive = IN_PROGRESS.lock().await;
    let work = crate::background::spawn(async move {
        let _exclusive = exclusive;
        let result = pause_and_save(&host, &id, image_holder, options).await;
        unpause_marked_task(&host.executor, &host.config.run_dir).await;
        let image = result?;
        host.activity.record_container_event(&host.executor, &id, "commit", &[("imageID", &image.image_id)]);
        super::record_tags(&host.activity, namespace.as_deref(), &image);
        Ok(image)
    });
    work.await.context("the commit was interrupted")?
}

async fn pause_and_save(
    host: &HostServices,
    id: &str,
    image_holder: String,
    options: pb::CommitOptions,
) -> Result<pb::BuildResult> {
    host.executor.inspect(id).ok().context("the task has no container on its node")?;
    if !options.no_pause && !host.executor.is_paused(id) {
        let marker = host.config.run_dir.join(PAUSED_FILE);
        tokio::fs::write(&marker, id).await.with_context(|| format!("cannot write {}", marker.display()))?;
        match host.executor.pause(id).await {
            Ok(()) | Err(Error::NotRunning(_)) => {}
            Err(error) => anyhow::bail!("cannot pause the task: {error}\nhelp: commit it with --no-pause"),
        }
    }
    host.builder.commit(id, image_holder, options).await
}

/// Unpauses the task that a commit has paused, if there is one.
pub(super) async fn unpause_marked_task(executor: &Executor, run_dir: &Path) {
    let marker = run_dir.join(PAUSED_FILE);
    let Ok(id) = tokio::fs::read_to_string(&marker).await else { return };
    match executor.unpause(&id).await {
        Ok(()) | Err(Error::NotRunning(_) | Error::Unknown(_)) => {}
        Err(error) => tracing::warn!(task = id, %error, "cannot unpause the task after a commit"),
    }
    let _ = tokio::fs::remove_file(marker).await;
}
