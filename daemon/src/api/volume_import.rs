//! Creates a volume on this machine from a directory or a tar archive.

use super::local_access::LocalCall;
use super::volumes::{authorize_volume, authorized_name, create_within_quota};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes};
use rswarm_base::rpc::{Sink, Stream, stream_from_channel};
use rswarm_containers::host_path;
use rswarm_containers::volume::sync::{
    Change, Scanner, Writer, archive, find_file_open_for_writing, measure_tree,
};
use rswarm_control::admission::host_access::HostAccess;
use rswarm_control::model::{VolumeSpec, namespace_of};
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Streaming;

pub type ProgressStream = Stream<pb::ImportVolumeProgress>;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The names of the volumes that are being imported.
static ACTIVE_IMPORTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(super) async fn import(
    call: LocalCall,
    mut chunks: Streaming<pb::ImportVolumeChunk>,
) -> Result<ProgressStream> {
    let mut head = chunks.message().await?.context("the first message must name the volume")?;
    head.name = authorized_name(&call, head.name).await?;
    if !head.directory.is_empty() {
        call.check_host_access(Some(namespace_of(&head.name)), HostAccess::HostVolume)?;
    }
    let running = ImportGuard::begin(&head.name)?;
    let (sink, responses) = mpsc::channel(4);
    let mut progress = Progress { sink: sink.clone(), bytes: 0, total_bytes: 0, sent_at: Instant::now() };
    let runtime = Handle::current();
    let source = head.directory.clone();
    let work = move || {
        let _running = running;
        let volumes = &call.host().volumes;
        let spec = VolumeSpec::default();
        authorize_volume(&call, &head.name, Some(&spec))?;
        let target = volumes.begin_import(&head.name, !head.directory.is_empty())?;
        if head.directory.is_empty() {
            let input = ArchiveReader {
                runtime,
                chunks,
                unread: head.data,
                is_last: head.is_last,
                progress: &mut progress,
            };
            archive::unpack(input, &target).context("cannot unpack the archive")?;
        } else {
            copy(Path::new(&head.directory), &target, &mut progress)?;
        }
        let generation = create_within_quota(&call, &head.name, &spec, |name| {
            Ok(volumes.finish_import(
                name,
                head.as_stale,
                head.directory.is_empty(),
                rswarm_base::clock::now().0,
            )?)
        })?;
        call.audit("volume.import", Some(namespace_of(&head.name)), &head.name, &head.directory);
        anyhow::Ok(pb::ImportVolumeProgress { done: true, generation, ..progress.message() })
    };
    rswarm_base::background::spawn(async move {
        let result = host_path::run(&source, work).await.map_err(Into::into).flatten();
        let _ = sink.send(result.map_err(super::local::error_status)).await;
    });
    Ok(stream_from_channel(responses))
}

/// Copies the files from `source` that are missing in `target`.
fn copy(source: &Path, target: &Path, progress: &mut Progress) -> Result<()> {
    let unreadable = || format!("cannot read {}", source.display());
    let source = source.canonicalize().with_context(unreadable)?;
    ensure!(!target.canonicalize()?.starts_with(&source), "{} contains the volume store", source.display());
    let check_idle = || match find_file_open_for_writing(&source).with_context(unreadable)? {
        Some((file, pid)) => bail!("process {pid} has {} open for writing; stop it first", file.display()),
        None => Ok(()),
    };
    check_idle()?;
    (progress.bytes, progress.total_bytes) = (measure_tree(target)?.bytes, measure_tree(&source)?.bytes);
    let mut scanner = Scanner::open(&source).with_context(unreadable)?;
    let mut writer = Writer::open(target)?;
    Scanner::manifest(target)?.for_each(|(path, file)| scanner.mark_present(path, file));
    scanner.scan_round(false, &mut |change| {
        progress.add(if let Change::Data { bytes, .. } = &change { bytes.len() } else { 0 })?;
        writer.apply(change)
    })?;
    writer.finish_round()?;
    check_idle()
}

struct ImportGuard(String);

impl ImportGuard {
    fn begin(name: &str) -> Result<Self> {
        let is_new = ACTIVE_IMPORTS.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
        ensure!(is_new, "another import of this volume is running");
        Ok(Self(name.to_owned()))
    }
}

impl Drop for ImportGuard {
    fn drop(&mut self) {
        ACTIVE_IMPORTS.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}

struct Progress {
    sink: Sink<pb::ImportVolumeProgress>,
    bytes: u64,
    total_bytes: u64,
    sent_at: Instant,
}

impl Progress {
    /// Adds to the byte count. Fails if the client has disconnected.
    fn add(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes += bytes as u64;
        if self.sent_at.elapsed() >= PROGRESS_INTERVAL {
            self.sent_at = Instant::now();
            // If the channel is full, drop this progress update rather than wait for a slow client.
            let _ = self.sink.try_send(Ok(self.message()));
        }
        if self.sink.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn message(&self) -> pb::ImportVolumeProgress {
        pb::ImportVolumeProgress { bytes: self.bytes, total_bytes: self.total_bytes, ..Default::default() }
    }
}

/// A blocking reader over the tar archive that the client streams.
struct ArchiveReader<'a> {
    runtime: Handle,
    chunks: Streaming<pb::ImportVolumeChunk>,
    unread: Bytes,
    is_last: bool,
    progress: &'a mut Progress,
}

impl Read for ArchiveReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !self.is_last {
            let chunk = self.runtime.block_on(self.chunks.message()).map_err(io::Error::other)?;
            let chunk = chunk.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.progress.add(chunk.data.len())?;
            self.unread = chunk.data;
            self.is_last = chunk.is_last;
        }
        let length = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
