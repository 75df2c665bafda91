//! The messages between the daemon and its backup process, which is always the same binary.
//!
//! The socket on the process's standard input carries a [`Job`], then the files of an upload or a download, then the
//! [`Outcome`]. Closing it cancels the job. The socket on its standard output carries its storage requests.

use crate::sandbox::Codec;
use prost::Message;
use rswarm_control::reconcile::backups::SnapshotInfo;
use rswarm_control::time::WallTime;
use rswarm_proto::v1 as pb;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::time::Duration;

/// The command that runs a backup process.
pub(super) const COMMAND: &str = "backup-repository";
/// The maximum message size in bytes, which fits the largest repository file plus its name.
pub(super) const MESSAGE_BYTES_MAX: usize = rswarm_backup::FILE_BYTES_MAX as usize + (64 << 10);
pub(super) const CODEC: Codec = Codec::new(MESSAGE_BYTES_MAX);
/// How long a canceled backup process may take to release its repository lock.
pub(super) const CANCEL_GRACE: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) password: String,
    /// The S3 connection settings, or `None` if the process accesses the repository through the daemon.
    pub(super) s3: Option<S3Settings>,
    pub(super) operation: Operation,
}

#[derive(Serialize, Deserialize)]
pub(super) struct S3Settings {
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) bucket: String,
    pub(super) prefix: String,
    pub(super) access_key_id: String,
    pub(super) secret_access_key: String,
    pub(super) session_token: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Operation {
    ListVolumes,
    ListSnapshots,
    CheckWritable,
    Upload { time_ms: u64, cluster: String, generation: u64, hostname: String, needs_check: bool },
    ApplyRetention { encoded_spec: Vec<u8>, cluster: String, since_ms: u64, now_ms: u64 },
    Download { id: String },
}

pub(super) type Outcome = Result<Output, Failure>;

/// Why a job has failed. The texts are untrusted.
#[derive(Serialize, Deserialize)]
pub(super) enum Failure {
    DamagedRepository(String),
    Other(String),
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Output {
    pub(super) volumes: Vec<String>,
    pub(super) snapshots: Vec<Snapshot>,
    /// Whether an upload found no earlier snapshot.
    pub(super) is_first: bool,
    pub(super) corrupt_packs: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Snapshot(#[serde(with = "SnapshotFields")] pub(super) SnapshotInfo);

#[derive(Serialize, Deserialize)]
#[serde(remote = "SnapshotInfo")]
struct SnapshotFields {
    id: String,
    #[serde(with = "WallTimeFields")]
    time: WallTime,
    cluster: String,
    generation: u64,
    hostname: String,
    total_bytes: u64,
    added_bytes: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "WallTime")]
struct WallTimeFields(u64);

/// One message between the daemon and the backup process: either a file change, or a job or outcome encoded as JSON. An
/// empty frame ends an upload.
#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct Frame {
    #[prost(message, optional, tag = "1")]
    pub(super) change: Option<pb::FileChange>,
    /// Whether later entries can be hard links to this one.
    #[prost(bool, tag = "2")]
    pub(super) has_links: bool,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) json: Vec<u8>,
}

impl Frame {
    pub(super) fn from_value(value: &impl Serialize) -> io::Result<Self> {
        Ok(Self { json: serde_json::to_vec(value)?, ..Self::default() })
    }

    pub(super) fn to_value<T: DeserializeOwned>(&self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.json)?)
    }
}

impl Operation {
    pub(super) fn writes(&self) -> bool {
        matches!(self, Self::CheckWritable | Self::Upload { .. } | Self::ApplyRetention { .. })
    }
}

pub(super) fn send(mut socket: impl Write, message: &impl Message) -> io::Result<()> {
    socket.write_all(&CODEC.encode(message)?)
}

pub(super) fn receive<M: Message + Default>(socket: impl Read) -> io::Result<M> {
    Ok(M::decode(CODEC.read(socket)?)?)
}
