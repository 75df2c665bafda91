//! Copies the files of relative bind mounts into the cluster, and puts their digests into the services.

use super::scan::{Scanned, TooLarge, modified_after};
use crate::content::list;
use crate::output::units;
use crate::{Answered, Client, Context, Failure, pb};
use anyhow::{Context as _, Result, ensure};
use rswarm_client::checked;
use rswarm_containers::upload::{self, Conflicts};
use rswarm_containers::volume::sync::open_for_writing;
use rswarm_control::model::{ContentKind, Mount, OnConflict, Service, Upload};
use rswarm_control::uploads;
use rswarm_formats::files::{Declared, Existing, MOUNTED_FILE_LABEL, MountedPath};
use rswarm_proto::upload::Batcher;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

/// The most bytes that the relative mounts of one deployment may have.
const DEPLOYMENT_BYTES_MAX: u64 = 4 << 30;
/// The time between two lines of progress: on a terminal, and elsewhere.
const LIVE_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// The treatment of files that have changed on both sides.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum ConflictAction {
    /// Keep the container's version
    Keep,
    /// Overwrite it, after a snapshot of the volume
    Replace,
}

/// The results of a stack's earlier deployments.
#[derive(Default)]
pub(super) struct Deployed {
    pub(super) existing: Existing,
    /// The uploads that its services mount, by volume and path.
    uploads: BTreeMap<(String, String), Upload>,
    /// The times of imports, by volume.
    imports: BTreeMap<String, u64>,
}

impl Deployed {
    pub(super) async fn find(client: &mut Client, stack: &str) -> Result<Self> {
        let mut deployed = Self::default();
        for kind in [ContentKind::Config, ContentKind::Secret] {
            let contents = list(client, kind, &[], false).await?.into_iter();
            deployed
                .existing
                .contents
                .extend(contents.map(|(it, _)| (it.name, it.labels.contains_key(MOUNTED_FILE_LABEL))));
        }
        let volumes = match client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await {
            // Not all managers are upgraded yet.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) => {
                return Ok(deployed);
            }
            listed => listed.answered()?.volumes,
        };
        deployed.existing.takes_uploads = true;
        for listed in volumes {
            let current = listed.copies.iter().filter(|it| !it.stale).filter_map(|it| it.copy.as_ref());
            let imported_at = current.map(|copy| copy.imported_at_ms).max().filter(|at| *at != 0);
            if !listed.copies.is_empty() || listed.volume.is_some_and(|volume| volume.generation != 0) {
                deployed.existing.volumes.insert(listed.name.clone(), imported_at.is_some());
            }
            deployed.imports.extend(imported_at.map(|at| (listed.name, at)));
        }
        let sets = client.control.list_sets(pb::ListSetsRequest::default()).await.answered()?.sets;
        if let Some(set) = sets.into_iter().find(|set| set.owner == stack && !set.services.is_empty()) {
            let mut services: Vec<Service> = checked(client.services(&set.services).await?.services)?;
            services.sort_by_key(|service| service.spec_version);
            for (volume, upload) in services.iter().flat_map(|service| uploads::of_spec(&service.spec.task)) {
                deployed.uploads.insert((volume.to_owned(), upload.path.clone()), upload.clone());
            }
        }
        Ok(deployed)
    }
}

/// The uploads of one deployment.
pub(super) struct Uploader<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) client: &'a mut Client,
    pub(super) deployed: Deployed,
    pub(super) on_conflict: Option<ConflictAction>,
    /// The size of the paths that have been read.
    pub(super) bytes: u64,
}

impl Uploader<'_> {
    /// Uploads the paths of a project in `directory`, and completes its mounts.
    pub(super) async fn upload_all(&mut self, directory: &Path, declared: &mut Declared) -> Result<()> {
        let mut uploads = BTreeMap::new();
        for (path, mounted) in &declared.paths {
            let local = directory.join(path);
            self.check_surrounding(path, mounted).await?;
            if mounted.is_uploaded {
                let upload = self.upload(path, &local, mounted).await;
                uploads.insert(path, upload.with_context(|| format!("cannot upload {path}"))?);
            } else if let Some((volume, at)) =
                mounted.volume.as_ref().and_then(|it| self.deployed.imports.get_key_value(it))
                && let Some(file) = modified_after(&local, &mounted.mount_points, *at)
            {
                self.cx.warn(&[format!(
                    "{path}/{} has changed since it was imported, and an imported path is not uploaded; `rswarm volume \
                     import --replace {volume} {path}` replaces all of its files",
                    file.escape_debug()
                )])?;
            }
        }
        let tasks = declared.services.values_mut().map(|service| Arc::make_mut(&mut service.spec.task));
        for mount in tasks.flat_map(|task| &mut task.containers).flat_map(|container| &mut container.mounts) {
            if let Mount::Volume { upload, .. } = mount {
                *upload = upload.as_ref().and_then(|upload| uploads.get(&upload.path)?.clone());
            }
        }
        Ok(())
    }

    /// Checks that a new volume does not hide files that containers have written at its path.
    async fn check_surrounding(&mut self, path: &str, mounted: &MountedPath) -> Result<()> {
        for (outer, inside) in &mounted.surrounding {
            let request =
                pb::CompareRequest { volume: outer.clone(), path: inside.clone(), ..Default::default() };
            let pb::CompareResponse { paths, count } =
                self.client.uploads.list_written(request).await.answered()?;
            if let Some(volume) = mounted.volume.as_ref().filter(|_| count > 0) {
                let files = Conflicts { paths, count };
                let why = format!(
                    "{path} would become the new volume {volume}, without the files in volume {outer}: {files}"
                );
                let help = match mounted.is_file {
                    true => format!(
                        "copy the file here with `rswarm cp`, and then run `rswarm volume create {volume}`"
                    ),
                    false => format!(
                        "stop the services, unpack `rswarm volume export {outer}`, and run `rswarm volume import {volume} \
                         {inside}`; or start without these files: `rswarm volume create {volume}`"
                    ),
                };
                return Err(Failure::failed(why).help(help).into());
            }
        }
        Ok(())
    }

    async fn upload(&mut self, path: &str, local: &Path, mounted: &MountedPath) -> Result<Option<Upload>> {
        let key = (mounted.volume.clone().unwrap_or_default(), path.to_owned());
        let (former, is_absent) = (self.deployed.uploads.remove(&key), !local.exists());
        let has_volume = mounted.volume.is_some();
        ensure!(
            is_absent || local.is_file() == mounted.is_file,
            "it is no longer a directory, but has a volume for one"
        );
        if !self.deployed.existing.takes_uploads {
            ensure!(
                is_absent && has_volume,
                "some managers run an earlier version of rswarm; upgrade them first"
            );
            return Ok(None);
        }
        let scanned = self.scan(path, local, mounted)?;
        let (manifest, bytes) = (scanned.manifest.encode(), scanned.manifest.bytes());
        let digest = upload::digest(&manifest);
        let mut upload =
            Upload { path: path.to_owned(), digest, bytes, is_file: mounted.is_file, ..Upload::default() };
        match former {
            Some(former) if former.bytes > 0 && (is_absent || has_volume && bytes == 0) => {
                self.cx.warn(&[format!("{path} is absent or empty here, so the cluster keeps its files")])?;
                return Ok(Some(former));
            }
            Some(former) if is_absent && (mounted.mount_points.is_empty() || former.is_file) => {
                return Ok(Some(former));
            }
            // Another policy alone would restart the service.
            Some(former) if former.digest == upload.digest => upload.on_conflict = former.on_conflict,
            _ if is_absent && has_volume && mounted.mount_points.is_empty() && !mounted.is_file => {
                return Ok(None);
            }
            _ => {}
        }
        match self.on_conflict.filter(|_| has_volume) {
            Some(ConflictAction::Keep) => upload.on_conflict = OnConflict::Keep,
            Some(ConflictAction::Replace) => upload.on_conflict = OnConflict::Replace,
            None => {}
        }
        let is_first =
            mounted.volume.as_ref().is_some_and(|name| !self.deployed.existing.volumes.contains_key(name));
        if is_first && let Ok(Some((file, pid))) = open_for_writing(local) {
            let file = file.display();
            self.cx.warn(&[format!(
                "process {pid} has {file} open for writing, so its copy may be inconsistent"
            )])?;
        }
        self.send(&upload, manifest, scanned).await?;
        Ok(Some(upload))
    }

    fn scan(&mut self, path: &str, local: &Path, mounted: &MountedPath) -> Result<Scanned> {
        let (mut progress, interval, mut shown_at) = (self.cx.progress(), self.interval(), Instant::now());
        let scanned = Scanned::read(local, &mounted.mount_points, |done, all| {
            if shown_at.elapsed() >= interval {
                shown_at = Instant::now();
                let _ =
                    progress.show(&mut *self.cx.err, vec![format!("{path}: reading, {done} of {all} files")]);
            }
        });
        progress.clear(&mut *self.cx.err)?;
        let import = match mounted.is_file {
            true => "put the file into a directory, and mount that".to_owned(),
            false => format!(
                "stop the programs that write there, and copy it once: `rswarm volume import {} {path}`",
                mounted.name
            ),
        };
        let scanned = scanned.map_err(|error| match error.is::<TooLarge>() {
            true => Failure::failed(error.to_string())
                .help(format!("list what is not needed in .rswarmignore, or {import}"))
                .into(),
            false => error,
        })?;
        self.bytes += scanned.manifest.bytes();
        if self.bytes > DEPLOYMENT_BYTES_MAX {
            let why =
                format!("the relative mounts have more than {} GiB together", DEPLOYMENT_BYTES_MAX >> 30);
            return Err(Failure::failed(why).help(import).into());
        }
        if !scanned.special.is_empty() {
            let special = Conflicts {
                count: scanned.special.len() as u64,
                paths: scanned.special.iter().take(3).cloned().collect(),
            };
            self.cx.warn(&[format!("{path}: sockets, pipes and devices are not uploaded: {special}")])?;
        }
        Ok(scanned)
    }

    async fn send(&mut self, upload: &Upload, manifest: Vec<u8>, scanned: Scanned) -> Result<()> {
        let request = pb::PutManifestRequest { manifest: manifest.into() };
        let missing = self.client.uploads.put_manifest(request).await.answered()?.missing;
        let (sizes, path, mut client) = (scanned.manifest.blobs(), &upload.path, self.client.uploads.clone());
        let total: u64 = missing.iter().filter_map(|digest| sizes.get(digest.as_str())).sum();
        let (sent, (sender, batches)) = (Arc::new(AtomicU64::new(0)), mpsc::channel(4));
        let (counter, files) = (sent.clone(), scanned.files);
        let reader = tokio::task::spawn_blocking(move || {
            let mut batcher = Batcher::new(|batch: pb::UploadBatch| {
                counter.fetch_add(
                    batch.chunks.iter().map(|chunk| chunk.data.len() as u64).sum(),
                    Ordering::Relaxed,
                );
                sender.blocking_send(batch).is_ok()
            });
            for digest in &missing {
                // Only the empty file of a mount point has no local one.
                match files.get(digest) {
                    Some(file) => File::open(file).and_then(|opened| batcher.add(digest, opened)),
                    None => batcher.add(digest, &[][..]),
                }?;
            }
            batcher.flush()
        });
        let mut stored = std::pin::pin!(async {
            let put = client.put_blobs(ReceiverStream::new(batches)).await.answered();
            put.context("a file may have changed meanwhile")?;
            reader.await?.context("a file cannot be read any more")?;
            anyhow::Ok(client.replicate(pb::UploadName { digest: upload.digest.clone() }).await.answered()?)
        });
        let mut progress = self.cx.progress();
        loop {
            if let Ok(result) = tokio::time::timeout(self.interval(), &mut stored).await {
                progress.clear(&mut *self.cx.err)?;
                return result.map(drop);
            }
            let line = match sent.load(Ordering::Relaxed) {
                sent if sent < total => {
                    format!("{path}: uploading, {}% of {}", sent * 100 / total, units::size(total))
                }
                _ => format!("{path}: copying to the managers"),
            };
            progress.show(&mut *self.cx.err, vec![line])?;
        }
    }

    fn interval(&self) -> Duration {
        if self.cx.live { LIVE_INTERVAL } else { LOG_INTERVAL }
    }
}
