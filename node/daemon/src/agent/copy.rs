//! Copies files out of a task's container, and into it.

use super::enter::{Sink, say};
use super::host_paths::{self, Mounted};
use anyhow::{Context as _, Result};
use rswarm_containers::executor::{Bound, Executor, State};
use rswarm_containers::files::{self, Root, Target};
use rswarm_containers::volume::Volumes;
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

/// Pieces that may wait to be written to the disk.
const AHEAD: usize = 16;
/// The largest piece that is sent at once, in bytes.
const CHUNK: usize = 32 * 1024;
/// Concurrent copies on a node. Each occupies a thread for as long as the client takes.
const COPIES_MAX: usize = 32;
/// How long the volumes of a container that has exited may take to be mounted again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

static COPIES: Semaphore = Semaphore::const_new(COPIES_MAX);

/// Copies, and sends the client the result.
pub async fn serve(
    executor: Arc<Executor>,
    volumes: Arc<Volumes>,
    id: String,
    door: pb::CopyDoor,
    input: Streaming<pb::EnterInput>,
    sink: Sink,
) {
    let path = PathBuf::from(&door.path);
    if !path.is_absolute() || door.path.contains('\0') || door.path.len() >= 4096 {
        let words = format!("`{}` is not an absolute path in the container", door.path.escape_debug());
        let _ = sink.send(Err(Status::invalid_argument(words))).await;
        return;
    }
    let Ok(_copy) = COPIES.try_acquire() else {
        let words =
            format!("{COPIES_MAX} copies go on on this node already: try again when one of them is done");
        let _ = sink.send(Err(Status::resource_exhausted(words))).await;
        return;
    };
    let opened = tokio::time::timeout(OPEN_TIMEOUT, open(&executor, &volumes, &id, &path, door.into)).await;
    let root = match opened.context("a file system of the container does not respond").flatten() {
        Ok(root) => root,
        Err(error) => {
            let _ = sink.send(Err(Status::failed_precondition(format!("{error:#}")))).await;
            return;
        }
    };
    if !say(&sink, Output::Opened(true)).await {
        return;
    }
    let done = match door.into {
        false => out(root, path, door, &sink).await,
        true => into(root, path, door, input).await,
    };
    let last = match done {
        Ok(()) => Output::ExitCode(0),
        Err(error) => {
            let words = rswarm_containers::image::plain(&error);
            Output::Failed(pb::EnterFailed { code: 1, words })
        }
    };
    say(&sink, last).await;
}

/// Opens the root of a container. If the container has ended and the path leads to volumes on other file
/// systems, they are mounted again.
async fn open(
    executor: &Executor,
    volumes: &Arc<Volumes>,
    id: &str,
    path: &Path,
    to_write: bool,
) -> Result<Root> {
    /// Two copies from one container would unmount each other's volumes.
    static MOUNTING: Mutex<()> = Mutex::const_new(());
    let runs = matches!(executor.inspect(id)?.state, State::Running(_));
    let remote = if runs || to_write { BTreeSet::new() } else { remote(executor.bound(id).await?, id, path) };
    if remote.is_empty() {
        return Ok(executor.root(id, to_write).await?);
    }
    let _mounting = MOUNTING.lock().await;
    let mounted = Mounted::mount(volumes, id, remote, &|_| ()).await?;
    let root = executor.root(id, to_write).await;
    host_paths::unmount(mounted).await;
    Ok(root?)
}

/// The names of volumes on other file systems that lie on the path or beneath it. Their mount points are in a
/// directory named after the container.
fn remote(bound: Vec<Bound>, container: &str, path: &Path) -> BTreeSet<String> {
    let is_near = |bound: &Bound| bound.target.starts_with(path) || path.starts_with(&bound.target);
    let name = |bound: Bound| {
        let is_own = bound.source.parent()?.file_name()? == container;
        is_own.then(|| bound.source.file_name()?.to_str().map(str::to_owned))?
    };
    bound.into_iter().filter(is_near).filter_map(name).collect()
}

async fn out(root: Root, path: PathBuf, door: pb::CopyDoor, sink: &Sink) -> io::Result<()> {
    let writer = Outward(sink.clone());
    let work = move || {
        let buffered = io::BufWriter::with_capacity(CHUNK, writer);
        match door.contents {
            true => files::pack_as(&root, &path, Path::new("."), door.follow, buffered),
            false => files::pack(&root, &path, door.follow, buffered),
        }
    };
    crate::background::spawn_blocking(work).await.map_err(io::Error::other)?
}

async fn into(
    root: Root,
    path: PathBuf,
    door: pb::CopyDoor,
    mut input: Streaming<pb::EnterInput>,
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel(AHEAD);
    let name = Some(door.name).filter(|name| !name.is_empty()).map(Into::into);
    let target = Target { name, contents: door.contents, archive: door.archive, replace: door.replace };
    let work = crate::background::spawn_blocking(move || {
        let reader = Inward { pieces: receiver, piece: bytes::Bytes::new(), ended: false };
        files::unpack(&root, &path, &target, reader)
    });
    // If the sender is dropped before the end of the input, the input counts as incomplete.
    let pass = async move {
        while let Ok(Some(message)) = input.message().await {
            let piece = match message.what {
                Some(Input::Data(bytes)) => Some(bytes),
                Some(Input::End(_)) => None,
                _ => continue,
            };
            let last = piece.is_none();
            if sender.send(piece).await.is_err() || last {
                return;
            }
        }
    };
    let ((), done) = tokio::join!(pass, work);
    done.map_err(io::Error::other)?
}

/// A writer that sends its bytes to the client.
struct Outward(Sink);

impl Write for Outward {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK);
        let piece = Output::Stdout(bytes::Bytes::copy_from_slice(&bytes[..count]));
        let sent = self.0.blocking_send(Ok(pb::EnterOutput { what: Some(piece) }));
        sent.map(|()| count).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader of the bytes received from the client.
struct Inward {
    pieces: mpsc::Receiver<Option<bytes::Bytes>>,
    piece: bytes::Bytes,
    ended: bool,
}

impl Read for Inward {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() && !self.ended {
            match self.pieces.blocking_recv() {
                Some(Some(piece)) => self.piece = piece,
                Some(None) => self.ended = true,
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        let count = buffer.len().min(self.piece.len());
        buffer[..count].copy_from_slice(&self.piece.split_to(count));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_on_the_path_are_mounted_again() {
        let bound = |source: &str, target: &str| Bound { source: source.into(), target: target.into() };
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
            assert_eq!(Vec::from_iter(remote(all.clone(), "0t1", Path::new(path))), names, "{path}");
        }
    }
}
