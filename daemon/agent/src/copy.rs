//! Copies files out of a task's container, and into it.

use super::enter::{OutputSender, send_output};
use super::host_paths::{self, MountedVolumes};
use anyhow::{Context as _, Result};
use rswarm_containers::executor::{BindMount, Executor, State};
use rswarm_containers::files::{self, Root, Target};
use rswarm_containers::volume::VolumeStore;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_output::What as Output;
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tonic::{Status, Streaming};

/// How many chunks may be queued for writing to disk.
const QUEUE_CAPACITY: usize = 16;
/// The maximum chunk size, in bytes.
const CHUNK_BYTES: usize = 32 * 1024;
/// The maximum number of concurrent copies on a node. Each copy occupies a thread until the client finishes.
const COPIES_MAX: usize = 32;
/// The timeout for remounting the volumes of an exited container.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

static COPY_PERMITS: Semaphore = Semaphore::const_new(COPIES_MAX);

/// Performs the copy and sends the result to the client.
pub async fn serve(
    executor: Arc<Executor>,
    volumes: Arc<VolumeStore>,
    id: String,
    options: pb::CopyStream,
    input: Streaming<pb::EnterInput>,
    sink: OutputSender,
) {
    let path = PathBuf::from(&options.path);
    if !path.is_absolute() || options.path.contains('\0') || options.path.len() >= 4096 {
        let reason = format!("`{}` is not an absolute path in the container", options.path.escape_debug());
        let _ = sink.send(Err(Status::invalid_argument(reason))).await;
        return;
    }
    let Ok(_copy) = COPY_PERMITS.try_acquire() else {
        let reason = format!(
            "too many concurrent copy operations on this node (maximum {COPIES_MAX}): try again later"
        );
        let _ = sink.send(Err(Status::resource_exhausted(reason))).await;
        return;
    };
    let opened = tokio::time::timeout(
        OPEN_TIMEOUT,
        open_container_root(&executor, &volumes, &id, &path, options.into),
    )
    .await;
    let root = match opened.context("a file system of the container is not responding").flatten() {
        Ok(root) => root,
        Err(error) => {
            let _ = sink.send(Err(Status::failed_precondition(format!("{error:#}")))).await;
            return;
        }
    };
    if !send_output(&sink, Output::Opened(true)).await {
        return;
    }
    let result = if options.into {
        copy_into_container(root, path, options, input).await
    } else {
        copy_from_container(root, path, options, &sink).await
    };
    let last = match result {
        Ok(()) => Output::ExitCode(0),
        Err(error) => {
            let reason = rswarm_containers::image::describe_error(&error);
            Output::Failed(pb::EnterFailed { code: 1, message: reason })
        }
    };
    send_output(&sink, last).await;
}

/// Opens a container's root file system. If the container has exited and the path includes volumes on other file
/// systems, they are remounted.
async fn open_container_root(
    executor: &Executor,
    volumes: &Arc<VolumeStore>,
    id: &str,
    path: &Path,
    to_write: bool,
) -> Result<Root> {
    /// Serializes copies: two concurrent copies from one container would unmount each other's volumes.
    static MOUNT_LOCK: Mutex<()> = Mutex::const_new(());
    let runs = matches!(executor.inspect(id)?.state, State::Running(_));
    let remote = if runs || to_write {
        BTreeSet::new()
    } else {
        remote_volume_names(executor.bind_mounts(id).await?, id, path)
    };
    if remote.is_empty() {
        return Ok(executor.root(id, to_write).await?);
    }
    let _mounting = MOUNT_LOCK.lock().await;
    let mounted = MountedVolumes::mount(volumes, id, remote, &|_| ()).await?;
    let root = executor.root(id, to_write).await;
    host_paths::unmount(mounted).await;
    Ok(root?)
}

/// The names of the volumes on other file systems that contain `path` or are mounted below it. Their mount points are
/// in a directory named after the container.
fn remote_volume_names(bound: Vec<BindMount>, container: &str, path: &Path) -> BTreeSet<String> {
    let overlaps_path = |bound: &BindMount| bound.target.starts_with(path) || path.starts_with(&bound.target);
    let name = |bound: BindMount| {
        let is_own = bound.source.parent()?.file_name()? == container;
        is_own.then(|| bound.source.file_name()?.to_str().map(str::to_owned))?
    };
    bound.into_iter().filter(overlaps_path).filter_map(name).collect()
}

async fn copy_from_container(
    root: Root,
    path: PathBuf,
    options: pb::CopyStream,
    sink: &OutputSender,
) -> io::Result<()> {
    let writer = ClientWriter(sink.clone());
    let work = move || {
        let buffered = io::BufWriter::with_capacity(CHUNK_BYTES, writer);
        if options.contents {
            files::pack_as(&root, &path, Path::new("."), options.follow, buffered)
        } else {
            files::pack(&root, &path, options.follow, buffered)
        }
    };
    rswarm_base::background::spawn_blocking(work).await.map_err(io::Error::other)?
}

async fn copy_into_container(
    root: Root,
    path: PathBuf,
    options: pb::CopyStream,
    mut input: Streaming<pb::EnterInput>,
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let name = Some(options.name).filter(|name| !name.is_empty()).map(Into::into);
    let target = Target {
        name,
        contents_only: options.contents,
        preserves_owners: options.archive,
        replace: options.replace,
    };
    let work = rswarm_base::background::spawn_blocking(move || {
        let reader = ClientReader { chunks: receiver, current_chunk: bytes::Bytes::new(), is_eof: false };
        files::unpack(&root, &path, &target, reader)
    });
    // If the sender is dropped before the end of the input, the input counts as incomplete.
    let pass = async move {
        while let Ok(Some(message)) = input.message().await {
            let chunk = match message.what {
                Some(Input::Data(bytes)) => Some(bytes),
                Some(Input::End(_)) => None,
                _ => continue,
            };
            let last = chunk.is_none();
            if sender.send(chunk).await.is_err() || last {
                return;
            }
        }
    };
    let ((), result) = tokio::join!(pass, work);
    result.map_err(io::Error::other)?
}

/// A writer that sends its bytes to the client.
struct ClientWriter(OutputSender);

impl Write for ClientWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES);
        let chunk = Output::Stdout(bytes::Bytes::copy_from_slice(&bytes[..count]));
        let sent = self.0.blocking_send(Ok(pb::EnterOutput { what: Some(chunk) }));
        sent.map(|()| count).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader of the bytes received from the client.
struct ClientReader {
    chunks: mpsc::Receiver<Option<bytes::Bytes>>,
    current_chunk: bytes::Bytes,
    is_eof: bool,
}

impl Read for ClientReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current_chunk.is_empty() && !self.is_eof {
            match self.chunks.blocking_recv() {
                Some(Some(chunk)) => self.current_chunk = chunk,
                Some(None) => self.is_eof = true,
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        let count = buffer.len().min(self.current_chunk.len());
        buffer[..count].copy_from_slice(&self.current_chunk.split_to(count));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_on_the_path_are_mounted_again() {
        let bound = |source: &str, target: &str| BindMount { source: source.into(), target: target.into() };
        let all = vec![
            bound("/run/rswarm/volumes/0t1/team", "/srv/team"),
            bound("/var/lib/rswarm/volumes/data/_data", "/srv/data"),
            bound("/run/rswarm/volumes/0t1/other", "/other"),
        ];
        for (path, names) in [
            ("/srv/team/a/b", &["team"][..]),
            ("/srv", &["team"]),
            ("/", &["other", "team"]),
            ("/srv/data", &[]),
            ("/srv/teams", &[]),
        ] {
            assert_eq!(
                Vec::from_iter(remote_volume_names(all.clone(), "0t1", Path::new(path))),
                names,
                "{path}"
            );
        }
    }
}
