//! Creates a volume on this machine from a directory or a tar archive.

use crate::rpc::{Sink, Stream, streamed};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes};
use rswarm_containers::host_path;
use rswarm_containers::volume::Volumes;
use rswarm_containers::volume::sync::{Change, Scanner, Writer, archive, open_for_writing, usage};
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

pub type Steps = Stream<pb::ImportVolumeProgress>;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The names of the volumes that are being imported.
static RUNNING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub async fn import(volumes: Arc<Volumes>, mut chunks: Streaming<pb::ImportVolumeChunk>) -> Result<Steps> {
    let head = chunks.message().await?.context("the first message must name the volume")?;
    let running = Running::begin(&head.name)?;
    let (sink, responses) = mpsc::channel(4);
    let mut progress = Progress { sink: sink.clone(), bytes: 0, total_bytes: 0, sent_at: Instant::now() };
    let (runtime, source) = (Handle::current(), head.directory.clone());
    let work = move || {
        let _running = running;
        let target = volumes.begin_import(&head.name, !head.directory.is_empty())?;
        if head.directory.is_empty() {
            let input =
                Input { runtime, chunks, rest: head.data, is_last: head.is_last, progress: &mut progress };
            archive::unpack(input, &target).context("cannot unpack the archive")?;
        } else {
            copy(Path::new(&head.directory), &target, &mut progress)?;
        }
        let generation = volumes.finish_import(
            &head.name,
            head.as_stale,
            head.directory.is_empty(),
            crate::clock::now().0,
        )?;
        anyhow::Ok(pb::ImportVolumeProgress { done: true, generation, ..progress.message() })
    };
    crate::background::spawn(async move {
        let done = host_path::run(&source, work).await.map_err(Into::into).flatten();
        let _ = sink.send(done.map_err(|error| Status::failed_precondition(format!("{error:#}")))).await;
    });
    Ok(streamed(responses))
}

/// Copies what `target` does not have yet.
fn copy(source: &Path, target: &Path, progress: &mut Progress) -> Result<()> {
    let unreadable = || format!("cannot read {}", source.display());
    let source = source.canonicalize().with_context(unreadable)?;
    ensure!(!target.canonicalize()?.starts_with(&source), "{} contains the volume store", source.display());
    let check_idle = || match open_for_writing(&source).with_context(unreadable)? {
        Some((file, pid)) => bail!("process {pid} has {} open for writing; stop it first", file.display()),
        None => Ok(()),
    };
    check_idle()?;
    (progress.bytes, progress.total_bytes) = (usage(target)?.bytes, usage(&source)?.bytes);
    let (mut scanner, mut writer) = (Scanner::open(&source).with_context(unreadable)?, Writer::open(target)?);
    Scanner::manifest(target)?.for_each(|(path, file)| scanner.assume(path, file));
    scanner.round(false, &mut |change| {
        progress.add(if let Change::Data { bytes, .. } = &change { bytes.len() } else { 0 })?;
        writer.apply(change)
    })?;
    writer.finish_round()?;
    check_idle()
}

struct Running(String);

impl Running {
    fn begin(name: &str) -> Result<Self> {
        let is_new = RUNNING.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
        ensure!(is_new, "another import of this volume is running");
        Ok(Self(name.to_owned()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        RUNNING.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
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
            // A slow client only misses a progress update.
            let _ = self.sink.try_send(Ok(self.message()));
        }
        if self.sink.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn message(&self) -> pb::ImportVolumeProgress {
        pb::ImportVolumeProgress { bytes: self.bytes, total_bytes: self.total_bytes, ..Default::default() }
    }
}

/// The bytes of the client's archive.
struct Input<'a> {
    runtime: Handle,
    chunks: Streaming<pb::ImportVolumeChunk>,
    rest: Bytes,
    is_last: bool,
    progress: &'a mut Progress,
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() && !self.is_last {
            let chunk = self.runtime.block_on(self.chunks.message()).map_err(io::Error::other)?;
            let chunk = chunk.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.progress.add(chunk.data.len())?;
            (self.rest, self.is_last) = (chunk.data, chunk.is_last);
        }
        let length = buffer.len().min(self.rest.len());
        self.rest.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
