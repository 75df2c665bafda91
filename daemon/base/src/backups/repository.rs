//! Operations on one backup repository, which holds the snapshots of a volume or of the cluster at one destination.
//! Dropping a future cancels its operation. Errors do not name the destination.

use super::files::{self, LocalRepositories, STORE_DIR, VOLUMES_DIR, repository_path};
pub use super::process::Progress;
use super::process::{Tree, run_job, sanitized_error};
use super::protocol::{Job, Operation, Output, S3Settings};
use super::store_client::StoreClient;
use crate::rpc::dial::{Dialer, Purpose};
use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use rswarm_control::ids::NodeId;
use rswarm_control::model::{BackupSpec, StoredSnapshot, is_volume_name, name_from_file_name};
use rswarm_control::reconcile::backups::{Credentials, Destination, SnapshotInfo};
use rswarm_control::rules::disk::Thresholds;
use rswarm_control::time::WallTime;
use rswarm_proto::v1 as pb;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Limits how many processes list snapshots at once, because each needs tens of megabytes to derive the repository key.
static LISTING_PERMITS: Semaphore = Semaphore::const_new(8);

/// The means to reach backup destinations: this machine's own backup directory and, in a cluster, a dialer for other
/// nodes.
#[derive(Clone)]
pub struct Access {
    local_store_dir: PathBuf,
    member: Option<(NodeId, Arc<Dialer>)>,
}

/// The tags of a new snapshot.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct NewSnapshot {
    pub time: WallTime,
    pub cluster: String,
    pub generation: u64,
}

/// A handle to a backup repository, which need not exist yet.
#[derive(Clone)]
pub struct Repository {
    access: Access,
    destination: pb::BackupDestination,
    volume: String,
    /// The time of the uploaded snapshot. The retention policy measures the age of snapshots from this time.
    uploaded_at: OnceLock<WallTime>,
}

impl Access {
    /// `member` is this node's ID and dialer, or `None` if the machine is not part of a cluster.
    pub fn new(state_dir: &Path, member: Option<(NodeId, Arc<Dialer>)>) -> Self {
        Self { local_store_dir: state_dir.join(STORE_DIR), member }
    }
}

impl Repository {
    /// The repository of `volume`, or of the cluster if that is empty. A destination whose name is an absolute path is
    /// a directory of this machine.
    pub fn new(access: &Access, destination: &pb::BackupDestination, volume: &str) -> Self {
        Self {
            access: access.clone(),
            destination: destination.clone(),
            volume: volume.into(),
            uploaded_at: OnceLock::new(),
        }
    }

    /// The snapshots, oldest first; none if there is no repository.
    pub async fn snapshots(&self) -> Result<Vec<SnapshotInfo>> {
        let _permit = LISTING_PERMITS.acquire().await?;
        let output = self.execute(Operation::ListSnapshots, Tree::None).await?;
        Ok(output.snapshots.into_iter().map(|snapshot| snapshot.0).collect())
    }

    /// The volumes that have a repository in the same destination, sorted.
    pub async fn volumes(&self) -> Result<Vec<String>> {
        let mut volumes = match self.store_client(false)? {
            None => self.execute(Operation::ListVolumes, Tree::None).await?.volumes,
            Some(mut store) => {
                let operation = Some(pb::repository_request::Operation::ListVolumes(Default::default()));
                let response = store.call(pb::RepositoryRequest { operation, ..Default::default() }).await;
                let listing =
                    files::into_result(response).map_err(|error| sanitized_error(&error.to_string()))?;
                listing.files.into_iter().map(|file| file.path).collect()
            }
        };
        volumes.iter_mut().for_each(|name| *name = name_from_file_name(name));
        volumes.retain(|name| is_volume_name(name));
        volumes.sort();
        Ok(volumes)
    }

    /// Creates the repository if necessary, and checks that the credentials can write to it.
    pub async fn check_writable(&self) -> Result<()> {
        self.execute(Operation::CheckWritable, Tree::None).await.map(drop)
    }

    /// Stores the files in `directory`. Files that vanish meanwhile are skipped; an unreadable one fails the snapshot.
    pub async fn upload(
        &self,
        directory: &Path,
        snapshot: NewSnapshot,
        progress: Progress,
    ) -> Result<StoredSnapshot> {
        let NewSnapshot { time, cluster, generation } = snapshot;
        let hostname = crate::machine::hostname();
        let needs_check = self.destination.needs_check;
        let operation = Operation::Upload { time_ms: time.0, cluster, generation, hostname, needs_check };
        let mut output = self.execute(operation, Tree::Upload(directory.into(), progress)).await?;
        let SnapshotInfo { id, total_bytes, added_bytes, .. } =
            output.snapshots.pop().context("no snapshot was stored")?.0;
        self.uploaded_at.get_or_init(|| time);
        Ok(StoredSnapshot {
            destination: self.destination.name.clone(),
            id,
            total_bytes,
            sent_bytes: added_bytes,
            is_first: output.is_first,
            corrupt_packs: output.corrupt_packs,
        })
    }

    /// After an upload, removes the expired snapshots of `cluster`, and the data that no snapshot needs. Snapshots
    /// from before `since_ms` are neither removed nor counted.
    pub async fn apply_retention(&self, spec: &BackupSpec, cluster: &str, since_ms: u64) -> Result<()> {
        let now_ms = self.uploaded_at.get().context("retention applies only after a backup")?.0;
        let encoded_spec = pb::BackupSpec::from(spec).encode_to_vec();
        self.execute(
            Operation::ApplyRetention { encoded_spec, cluster: cluster.into(), since_ms, now_ms },
            Tree::None,
        )
        .await
        .map(drop)
    }

    /// Writes the files of a snapshot into an empty directory, and waits until they are on disk.
    pub async fn download(&self, id: &str, directory: &Path, progress: Progress) -> Result<()> {
        self.execute(Operation::Download { id: id.into() }, Tree::Download(directory.into(), progress))
            .await
            .map(drop)
    }

    async fn execute(&self, operation: Operation, tree: Tree) -> Result<Output> {
        let store = self.store_client(operation.writes())?;
        let path = match operation {
            Operation::ListVolumes => VOLUMES_DIR.to_owned(),
            _ => repository_path(&self.volume)?,
        };
        let mut job = Job { password: String::new(), s3: None, operation };
        // Only S3 and cluster backups need a password. Volume backups stored on a node have none, because the volumes
        // themselves are not encrypted either.
        if store.is_none() || self.volume.is_empty() {
            let credentials = Credentials::parse(&self.destination.credentials)?;
            ensure!(!credentials.password.is_empty(), "the credentials have no RESTIC_PASSWORD");
            job.password.clone_from(&credentials.password);
            job.s3 = store.is_none().then(|| self.s3_settings(credentials, &path)).transpose()?;
        }
        Box::pin(run_job(job, store, &self.volume, tree)).await
    }

    /// Returns a client for a destination that is a directory or a node, and `None` for any other destination.
    fn store_client(&self, writes: bool) -> Result<Option<StoreClient>> {
        let pb::BackupDestination { name, node, node_addr, directory, .. } = &self.destination;
        let local =
            |root| Some(StoreClient::Local(LocalRepositories { root, thresholds: Thresholds::default() }));
        Ok(match self.access.member.as_ref().filter(|_| !node.is_empty()) {
            // Read this node's repositories directly. Writes still go through its `BackupStore` service, which enforces
            // the configured disk thresholds.
            Some((own, _)) if own.to_string() == *node && !writes && directory.is_empty() => {
                local(self.access.local_store_dir.clone())
            }
            Some((_, dialer)) => Some(StoreClient::Node {
                channel: dialer.channel(node, node_addr, Purpose::Backups)?,
                destination: Box::new(self.destination.clone()),
                failing_since: None,
            }),
            None if name.starts_with('/') => {
                ensure!(!writes, "backups can only be read from a directory");
                local(name.into())
            }
            None => None,
        })
    }

    fn s3_settings(&self, credentials: Credentials, path: &str) -> Result<S3Settings> {
        let destination = self.destination.name.parse::<Destination>()?;
        credentials.check_for(&destination, &self.volume)?;
        let Destination::S3(location) = destination else {
            let directory = self.access.local_store_dir.display();
            bail!(
                "only its own cluster can reach a node: name a copy of that node's directory {directory} instead"
            );
        };
        let Credentials { access_key_id, secret_access_key, session_token, region, endpoint, .. } =
            credentials;
        let optional = |value: String| Some(value).filter(|value| !value.is_empty());
        Ok(S3Settings {
            endpoint: location.endpoint.or(optional(endpoint)),
            region: optional(region),
            bucket: location.bucket,
            prefix: format!("{}/{path}", location.prefix).trim_start_matches('/').to_owned(),
            access_key_id,
            secret_access_key,
            session_token: optional(session_token),
        })
    }
}
