//! Starts and supervises a backup process, and exchanges the files of a snapshot with it.

use super::protocol::{self, CANCEL_GRACE, COMMAND, Failure, Frame, Job, Outcome, Output};
use super::store_client::StoreClient;
use crate::sandbox::{self, inherited_variables};
use crate::{background, volume_wire};
use anyhow::{Context as _, Result, anyhow};
use rswarm_containers::volume::staging::check_free_space;
use rswarm_containers::volume::sync::{Change, Scanner, Writer, measure_tree};
use std::io::BufReader;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A progress callback, which receives the bytes transferred so far and the total (0 if unknown).
pub type Progress = Arc<dyn Fn(u64, u64) + Send + Sync>;

const ERROR_CHARS_MAX: usize = 600;
/// A download checks the free space after this many messages, because a snapshot's stated size is untrusted.
const SPACE_CHECK_FRAMES: u64 = 64;

/// The files that a job reads or writes.
pub(super) enum Tree {
    None,
    Upload(PathBuf, Progress),
    Download(PathBuf, Progress),
}

/// Runs a job in a new process. Dropping the future cancels it.
pub(super) async fn run_job(
    job: Job,
    store: Option<StoreClient>,
    volume: &str,
    tree: Tree,
) -> Result<Output> {
    let (socket, input) = UnixStream::pair()?;
    let (requests, output) = UnixStream::pair()?;
    requests.set_nonblocking(true)?;
    let socket = Arc::new(socket);
    let requests = tokio::net::UnixStream::from_std(requests)?;
    let mut child = sandbox::command(COMMAND)
        .envs(inherited_variables())
        .stdin(OwnedFd::from(input))
        .stdout(OwnedFd::from(output))
        .spawn()
        .context("cannot start the backup process")?;
    let storage = store.map(|store| {
        AbortOnDropHandle::new(background::spawn(store.serve(
            requests,
            volume.into(),
            job.operation.writes(),
        )))
    });
    let finished = CancellationToken::new();
    let connection = socket.clone();
    let finish = finished.clone().drop_guard();
    // Supervise from a separate task that survives cancellation, so that the process can still release its repository
    // lock.
    let supervisor = background::spawn(async move {
        let _storage = storage;
        finished.cancelled().await;
        let _ = connection.shutdown(Shutdown::Both);
        tokio::time::timeout(CANCEL_GRACE, child.wait()).await.ok()?.ok()
    });

    let (sender, exchanged) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(exchange_with_process(&socket, &job, &tree))));
    let outcome = exchanged.await.context("the backup thread panicked")?;
    drop(finish);
    let status = supervisor.await?.map_or_else(|| "no exit status".to_owned(), |status| status.to_string());
    let outcome = outcome?.with_context(|| {
        format!("the backup process exited unexpectedly ({status}): check the node's free memory and its daemon's log")
    })?;
    outcome.map_err(|failure| match failure {
        Failure::DamagedRepository(text) => DamagedRepository(sanitized_error(&text).to_string()).into(),
        Failure::Other(text) => sanitized_error(&text),
    })
}

/// The error of a job that has found stored data missing or invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DamagedRepository(String);

/// Builds an error from untrusted text, which is truncated and escaped for the terminal.
pub(super) fn sanitized_error(text: &str) -> anyhow::Error {
    anyhow!(rswarm_formats::terminal::escape(&text.chars().take(ERROR_CHARS_MAX).collect::<String>()))
}

/// Sends the job to the backup process, transfers the files and reads the outcome. Returns `None` if the process exits
/// without an outcome, and an error if local files cannot be read or written.
fn exchange_with_process(socket: &UnixStream, job: &Job, tree: &Tree) -> Result<Option<Outcome>> {
    if protocol::send(socket, &Frame::from_value(job)?).is_err() {
        return Ok(None);
    }
    match tree {
        Tree::None => {}
        Tree::Upload(root, progress) => {
            send_tree(socket, root, progress).context("cannot read the files to back up")?
        }
        Tree::Download(root, progress) => {
            return receive_tree(socket, root, progress).context("cannot write the files being restored");
        }
    }
    Ok(protocol::receive::<Frame>(socket).and_then(|frame| frame.to_value()).ok())
}

fn send_tree(socket: &UnixStream, root: &Path, progress: &Progress) -> Result<()> {
    let total = measure_tree(root)?.bytes;
    let mut sent = 0;
    let mut is_closed = false;
    let scanned = Scanner::open(root)?.scan_round(false, &mut |change| {
        sent += data_bytes(&change);
        progress(sent, total.max(sent));
        let has_links = matches!(&change, Change::Entry(entry) if entry.has_links);
        let frame = Frame { change: Some(volume_wire::encode(change)), has_links, ..Frame::default() };
        let bytes = protocol::CODEC.encode(&frame)?;
        std::io::Write::write_all(&mut &*socket, &bytes).inspect_err(|_| is_closed = true)
    });
    // Ignore the write error if the process has closed the socket, because the outcome that it reports has the real
    // cause.
    if !is_closed {
        scanned?;
        progress(sent, sent);
        let _ = protocol::send(socket, &Frame::default());
    }
    Ok(())
}

fn receive_tree(socket: &UnixStream, root: &Path, progress: &Progress) -> Result<Option<Outcome>> {
    let mut writer = Writer::open(root)?;
    let mut socket = BufReader::new(socket);
    let mut received = 0;
    for count in 1_u64.. {
        let Ok(mut frame) = protocol::receive::<Frame>(&mut socket) else { break };
        let Some(change) = frame.change.take().map(volume_wire::decode).transpose()? else {
            let outcome: Outcome = frame.to_value()?;
            outcome.is_ok().then(|| writer.finish_round()).transpose()?;
            return Ok(Some(outcome));
        };
        if count.is_multiple_of(SPACE_CHECK_FRAMES) {
            check_free_space(root, 0)?;
        }
        received += data_bytes(&change);
        writer.apply(change)?;
        progress(received, 0);
    }
    Ok(None)
}

fn data_bytes(change: &Change) -> u64 {
    if let Change::Data { bytes, .. } = change { bytes.len() as u64 } else { 0 }
}
