//! The backup process, which performs one operation on one repository.

use super::files;
use super::protocol::{
    self, CANCEL_GRACE, COMMAND, Failure, Frame, Job, Operation, Outcome, Output, S3Settings, Snapshot,
};
use crate::sandbox::{RESOLVER_FILES, apply_seccomp_with, isolate_process, network_rules};
use crate::volume_wire;
use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use pb::repository_request::{Operation as FileOperation, Range, Whole};
use prost::Message as _;
use rswarm_backup::{Entry, Item, NewSnapshot, Repository, S3Config, S3Storage, Storage, StoredFile};
use rswarm_containers::volume::sync::{self, Change};
use rswarm_control::model::BackupSpec;
use rswarm_control::reconcile::backups::{SnapshotInfo, expired};
use rswarm_control::time::WallTime;
use rswarm_https::HttpsClient;
use rswarm_proto::v1 as pb;
use rustix::event::{PollFd, PollFlags, poll};
use std::io::{self, BufReader};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The UID and GID of backup processes, which belong to no account.
const BACKUP_UID: u32 = 64_936;

static IS_CANCELED: AtomicBool = AtomicBool::new(false);

/// Runs a backup process, if this process was started for that purpose.
pub fn dispatch() -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|first| first == COMMAND)?;
    let reported = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from).and_then(|daemon| {
        let outcome: Outcome = perform_job(&daemon).map_err(|error| to_failure(&error));
        protocol::send(&daemon, &Frame::from_value(&outcome)?)
    });
    Some(if reported.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn to_failure(error: &anyhow::Error) -> Failure {
    let message = format!("{error:#}");
    match error.downcast_ref() {
        Some(rswarm_backup::Error::Damaged(_)) => Failure::DamagedRepository(message),
        _ => Failure::Other(message),
    }
}

fn perform_job(daemon: &UnixStream) -> Result<Output> {
    let Job { password, s3, operation } = protocol::receive::<Frame>(daemon)?.to_value()?;
    // Create the S3 client before entering the sandbox, because it reads the system's CA certificates.
    let s3 = s3.map(open_s3).transpose()?;
    confine(s3.is_some()).context("cannot confine the backup process")?;
    std::thread::Builder::new().spawn(exit_after_hangup)?;

    let storage: Box<dyn Storage> = match (s3, &operation) {
        (Some(s3), Operation::ListVolumes) => {
            return Ok(Output { volumes: s3.repositories()?, ..Output::default() });
        }
        (Some(s3), _) => Box::new(s3),
        (None, _) => Box::new(DaemonStorage(Mutex::new(io::stdout().as_fd().try_clone_to_owned()?.into()))),
    };
    let storage: Arc<dyn Storage> = Arc::new(Cancelable(storage));
    let open = || Repository::open(storage.clone(), &password);
    let existing = || open()?.context("there is no repository at the backup destination");
    let mut snapshots = Vec::new();
    let mut output = Output::default();
    match operation {
        Operation::ListVolumes => bail!("only the daemon can list these repositories"),
        Operation::ListSnapshots => {
            snapshots = open()?.map(|it| it.snapshots()).transpose()?.unwrap_or_default()
        }
        Operation::CheckWritable => Repository::open_or_init(storage.clone(), &password)?.check_writable()?,
        Operation::Upload { time_ms, cluster, generation, hostname, needs_check } => {
            let repository = Repository::open_or_init(storage.clone(), &password)?;
            output.is_first = !repository.has_snapshots()?;
            if needs_check {
                output.corrupt_packs = repository.repair().context("cannot check the stored data")?;
            }
            let snapshot = NewSnapshot { time: WallTime(time_ms), cluster, generation, hostname };
            snapshots.push(store_tree(&repository, snapshot, daemon).inspect_err(|error| {
                if error.downcast_ref().is_some_and(rswarm_backup::Error::is_full) {
                    // Free the space used by this failed attempt. If pruning fails too, the next successful backup
                    // frees it.
                    let _ = repository.prune(&[]);
                }
            })?);
        }
        Operation::ApplyRetention { encoded_spec, cluster, since_ms, now_ms } => {
            let spec = BackupSpec::try_from(pb::BackupSpec::decode(&encoded_spec[..])?)?;
            let repository = existing()?;
            let mut own = repository.snapshots()?;
            own.retain(|snapshot| snapshot.time.0 >= since_ms);
            repository.prune(&expired(&spec, &cluster, &own, WallTime(now_ms)))?;
        }
        Operation::Download { id } => {
            existing()?.restore(&id, &mut |item| protocol::send(daemon, &to_frame(item)))?
        }
    }
    Ok(Output { snapshots: snapshots.into_iter().map(Snapshot).collect(), ..output })
}

fn open_s3(settings: S3Settings) -> Result<S3Storage> {
    let S3Settings { endpoint, region, bucket, prefix, access_key_id, secret_access_key, session_token } =
        settings;
    let config =
        S3Config { endpoint, region, bucket, prefix, access_key_id, secret_access_key, session_token };
    Ok(S3Storage::new(HttpsClient::new()?, config)?)
}

/// Stores the files that the daemon sends. The snapshot is created only after the daemon marks the file tree as
/// complete.
fn store_tree(repository: &Repository, snapshot: NewSnapshot, daemon: &UnixStream) -> Result<SnapshotInfo> {
    let mut writer = repository.backup(snapshot)?;
    let mut daemon = BufReader::new(daemon);
    while let Frame { change: Some(change), has_links, .. } = protocol::receive(&mut daemon)? {
        match volume_wire::decode(change)? {
            Change::Entry(sync::Entry {
                path,
                mode,
                uid,
                gid,
                mtime,
                size,
                device,
                target,
                is_link,
                xattrs,
                ..
            }) => {
                writer.add(Entry {
                    path,
                    mode,
                    uid,
                    gid,
                    mtime,
                    size,
                    device,
                    target,
                    is_link,
                    xattrs,
                    has_links,
                })?;
            }
            Change::Data { offset, bytes } => writer.write(offset, &bytes)?,
            Change::Hole { .. } | Change::Remove(_) => bail!("a snapshot cannot be changed"),
        }
    }
    Ok(writer.finish()?)
}

fn to_frame(item: Item) -> Frame {
    let change = match item {
        Item::Entry(Entry {
            path,
            mode,
            uid,
            gid,
            mtime,
            size,
            device,
            target,
            is_link,
            xattrs,
            has_links,
        }) => Change::Entry(sync::Entry {
            path,
            mode,
            uid,
            gid,
            mtime,
            size,
            device,
            target,
            is_link,
            xattrs,
            has_links,
        }),
        Item::Data { offset, bytes } => Change::Data { offset, bytes },
    };
    Frame { change: Some(volume_wire::encode(change)), ..Frame::default() }
}

/// Exits the process after a grace period when the daemon cancels the job or dies. Unlike a signal, this leaves time to
/// release the repository lock.
fn exit_after_hangup() {
    let daemon = io::stdin();
    while poll(&mut [PollFd::new(&daemon, PollFlags::RDHUP)], None) == Err(rustix::io::Errno::INTR) {}
    IS_CANCELED.store(true, Ordering::Relaxed);
    std::thread::sleep(CANCEL_GRACE);
    std::process::exit(1);
}

/// Storage that fails every request once the job is canceled, except the removal of a repository lock.
struct Cancelable(Box<dyn Storage>);

impl Cancelable {
    fn active(&self) -> io::Result<&dyn Storage> {
        if IS_CANCELED.load(Ordering::Relaxed) { Err(io::Error::other("canceled")) } else { Ok(&*self.0) }
    }
}

impl Storage for Cancelable {
    fn list(&self, directory: &str) -> io::Result<Vec<StoredFile>> {
        self.active()?.list(directory)
    }

    fn read(&self, path: &str) -> io::Result<Bytes> {
        self.active()?.read(path)
    }

    fn read_range(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        self.active()?.read_range(path, offset, length)
    }

    fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.active()?.write(path, bytes)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        if path.starts_with("locks/") { self.0.remove(path) } else { self.active()?.remove(path) }
    }
}

/// Storage that forwards requests to the daemon, for repositories in a directory or on a node, which the sandboxed
/// process cannot reach.
struct DaemonStorage(Mutex<UnixStream>);

impl DaemonStorage {
    fn call(&self, path: &str, operation: FileOperation) -> io::Result<pb::RepositoryResponse> {
        let socket = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let request =
            pb::RepositoryRequest { path: path.into(), operation: Some(operation), ..Default::default() };
        protocol::send(&*socket, &request)?;
        files::into_result(protocol::receive(&*socket)?)
    }
}

impl Storage for DaemonStorage {
    fn list(&self, directory: &str) -> io::Result<Vec<StoredFile>> {
        let files = self.call(directory, FileOperation::List(Whole {}))?.files;
        Ok(files.into_iter().map(|file| StoredFile { path: file.path, size: file.size }).collect())
    }

    fn read(&self, path: &str) -> io::Result<Bytes> {
        Ok(self.call(path, FileOperation::Read(Whole {}))?.data)
    }

    fn read_range(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        Ok(self.call(path, FileOperation::ReadRange(Range { offset, length }))?.data)
    }

    fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.call(path, FileOperation::Write(bytes)).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call(path, FileOperation::Remove(Whole {})).map(drop)
    }
}

/// Leaves the process no files but those of the DNS resolver, and a network only if it needs one. Must be called before any threads are started.
fn confine(needs_network: bool) -> Result<()> {
    isolate_process(BACKUP_UID, &RESOLVER_FILES, || Ok(()))?;
    apply_seccomp_with(if needs_network { network_rules() } else { Vec::new() }, true)
}
