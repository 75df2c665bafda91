//! Downloads a backup snapshot into an inactive (stale) copy of a volume, which the managers can then make the current
//! copy.

use super::super::volumes::run_blocking;
use super::{BackupHost, REPORT_INTERVAL};
use anyhow::{Context as _, Result};
use rswarm_base::backups::Repository;
use rswarm_base::rpc::Sink;
use rswarm_containers::volume::staging::check_free_space;
use rswarm_control::model::CopyLocation;
use rswarm_control::rules::volume_copies::CopyStep;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tokio::sync::watch;

pub(super) async fn download_as_stale(
    host: &BackupHost,
    request: pb::DownloadVolumeBackupRequest,
    sink: &Sink<pb::DownloadVolumeBackupStatus>,
) -> Result<()> {
    let source = request.source.context("the download request does not specify a backup source")?;
    let store = host.store.clone();
    let total_bytes = request.total_bytes;
    let created = run_blocking(move || {
        check_free_space(store.directory(), total_bytes).and_then(|()| store.create_temporary_copy())
    });
    let copy = created.await.context("cannot store the snapshot on the node")?;

    let (counter, downloaded_bytes) = watch::channel(0);
    let status = |generation| {
        let step = format!("downloading from {}", source.name);
        let progress = Some(pb::BackupProgress { step, bytes: *downloaded_bytes.borrow(), total_bytes });
        pb::DownloadVolumeBackupStatus { progress, generation }
    };
    let disconnected = async {
        while sink.send(Ok(status(None))).await.is_ok() {
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    };
    let repository = Repository::new(&host.access, &source, &request.volume);
    let data = copy.data();
    let progress = Arc::new(move |bytes, _| counter.send_modify(|count| *count = bytes));
    tokio::select! {
        () = disconnected => return Ok(()),
        downloaded = repository.download(&request.snapshot, &data, progress) => {
            downloaded.with_context(|| format!("cannot download the snapshot from {}", source.name))?;
        }
    }

    let store = host.store.clone();
    let name = request.target_volume.clone();
    let now_ms = rswarm_base::clock::now().0;
    let generation = run_blocking(move || store.keep_as_stale(&name, copy, now_ms)).await?;
    if sink.send(Ok(status(Some(generation)))).await.is_err() {
        let store = host.store.clone();
        let step = CopyStep::Delete(CopyLocation::Stale, generation);
        run_blocking(move || store.apply(&request.target_volume, step, now_ms, Vec::new)).await?;
    }
    Ok(())
}
