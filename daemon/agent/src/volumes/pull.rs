//! The target side of a volume move.

use super::super::task_runner::TaskRunner;
use super::{IncomingMove, NodeVolumes, run_blocking, wire};
use anyhow::{Context as _, Result, ensure};
use pb::pull_request::{Manifest, Open, Round, What};
use pb::volume_transfer_client::VolumeTransferClient;
use prost::Message as _;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_containers::volume::sync::{Change, Scanner, Writer, measure_tree};
use rswarm_control::model::{CopyLocation, MoveStage};
use rswarm_control::rules::volume_copies::AssignedMove;
use rswarm_proto::v1 as pb;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// The copy counts as caught up once a sync round takes less than this, or after the maximum number of rounds.
const FINAL_SYNC_THRESHOLD: Duration = Duration::from_secs(2);
/// Minimum and maximum sync rounds. The first round copies everything, so it cannot predict the final sync's duration.
const SYNC_ROUNDS_RANGE: std::ops::RangeInclusive<u32> = 2..=5;
/// How long the source may be unreachable before the move fails.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How many messages may be queued for writing to disk.
const WRITE_QUEUE_CAPACITY: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// One volume's move to this node.
pub(super) struct VolumePull {
    pub(super) volumes: NodeVolumes,
    pub(super) runner: TaskRunner,
    pub(super) dialer: Arc<Dialer>,
    /// The volume's name, and the generation of the move.
    pub(super) key: (String, u64),
}

struct Connection {
    requests: mpsc::Sender<pb::PullRequest>,
    responses: Streaming<pb::PullResponse>,
}

impl VolumePull {
    /// Copies the volume until it is complete, or reports the failure.
    pub(super) async fn run(self) {
        if let Err(error) = self.run_to_completion().await {
            let error = match error.downcast_ref::<Status>() {
                Some(status) if is_transient(status) => {
                    format!("cannot reach the source node: {}", status.message())
                }
                Some(status) => status.message().to_owned(),
                None => format!("{error:#}"),
            };
            tracing::warn!(volume = self.key.0, error, "cannot move a volume to this node");
            self.update(|incoming| (incoming.stage, incoming.error) = (MoveStage::Failed, error));
            self.volumes.stage_changed.notify_one();
        }
    }

    async fn run_to_completion(&self) -> Result<()> {
        let (name, generation) = self.key.clone();
        let transfer = self.assigned_move()?;
        let copies = self.volumes.copies_of(&name).await?;
        let expected = (CopyLocation::Incoming, generation, MoveStage::Complete);
        if copies.iter().any(|copy| (copy.location, copy.generation, copy.stage) == expected) {
            return Ok(());
        }
        for image in &transfer.images {
            let pulled = self.runner.pull(&name, image).await;
            pulled.with_context(|| format!("cannot get the image {}", image.image))?;
        }
        let store = self.volumes.store.clone();
        let volume = name.clone();
        let path =
            run_blocking(move || store.begin_incoming(&volume, generation, transfer.base_generation)).await?;
        let mut unreachable_since = Instant::now();
        loop {
            let copied = match self.connect().await {
                Ok(connection) => {
                    let copied = self.copy(connection, &path).await;
                    unreachable_since = Instant::now();
                    copied
                }
                Err(error) => Err(error),
            };
            match copied {
                Ok(()) => break,
                Err(error)
                    if error.downcast_ref().is_some_and(is_transient)
                        && unreachable_since.elapsed() < SOURCE_TIMEOUT =>
                {
                    tracing::info!(
                        volume = name,
                        error = format!("{error:#}"),
                        "reconnecting to the source of a move"
                    );
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
        let store = self.volumes.store.clone();
        run_blocking(move || store.complete_incoming(&name, generation)).await
    }

    async fn connect(&self) -> Result<Connection> {
        let transfer = self.assigned_move()?;
        let channel = self
            .dialer
            .probed_channel(&transfer.peer.to_string(), &transfer.peer_addr, Purpose::Volumes)
            .await;
        let channel = channel.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        let (requests, queue) = mpsc::channel(4);
        let (name, generation) = self.key.clone();
        let _ = requests.send(pb::PullRequest { what: Some(What::Open(Open { name, generation })) }).await;
        let responses =
            VolumeTransferClient::new(channel).pull(ReceiverStream::new(queue)).await?.into_inner();
        Ok(Connection { requests, responses })
    }

    async fn copy(&self, mut connection: Connection, path: &Path) -> Result<()> {
        let total_bytes = connection.receive().await?.total_bytes;
        let root = path.to_owned();
        let requests = connection.requests.clone();
        let (mut writer, present) =
            run_blocking(move || prepare_target(&root, total_bytes, &requests)).await?;
        self.update(|incoming| (incoming.bytes, incoming.total_bytes) = (present, total_bytes));
        let mut assignment = self.volumes.assignment.clone();
        let mut has_caught_up = false;
        for number in 1_u32.. {
            assignment.mark_unchanged();
            let last = self.assigned_move()?.is_finalizing;
            let started_at = Instant::now();
            writer = self.receive_round(&mut connection, writer, last).await?;
            let elapsed = started_at.elapsed();
            if last {
                break;
            }
            if !has_caught_up
                && (number >= *SYNC_ROUNDS_RANGE.start() && elapsed < FINAL_SYNC_THRESHOLD
                    || number >= *SYNC_ROUNDS_RANGE.end())
            {
                has_caught_up = true;
                self.update(|incoming| {
                    (incoming.stage, incoming.last_round) = (MoveStage::CaughtUp, elapsed)
                });
                self.volumes.stage_changed.notify_one();
            }
            if has_caught_up {
                // Keep syncing this volume while the other volumes of the same move catch up.
                let finalizing = assignment.wait_for(|it| {
                    it.volumes
                        .get(&self.key.0)
                        .and_then(|it| it.active_move.as_ref())
                        .is_none_or(|it| it.is_finalizing)
                });
                let _ = tokio::time::timeout(FINAL_SYNC_THRESHOLD, finalizing).await;
            }
        }
        Ok(())
    }

    async fn receive_round(
        &self,
        connection: &mut Connection,
        mut writer: Writer,
        last: bool,
    ) -> Result<Writer> {
        // If the send fails, the next response carries the error.
        let _ = connection.requests.send(pb::PullRequest { what: Some(What::Round(Round { last })) }).await;
        let (sender, mut batches) = mpsc::channel::<pb::PullResponse>(WRITE_QUEUE_CAPACITY);
        let volumes = self.volumes.clone();
        let key = self.key.clone();
        let written = run_blocking(move || {
            while let Some(pb::PullResponse { changes, ends_round, .. }) = batches.blocking_recv() {
                let mut bytes = 0;
                for change in changes {
                    let change = wire::decode(change)?;
                    bytes += if let Change::Data { bytes, .. } = &change { bytes.len() as u64 } else { 0 };
                    writer.apply(change)?;
                }
                volumes
                    .lock_incoming_moves()
                    .entry(key.clone())
                    .and_modify(|incoming| incoming.bytes += bytes);
                ends_round.then(|| writer.finish_round()).transpose()?;
            }
            std::io::Result::Ok(writer)
        });
        let received = async move {
            loop {
                let response = connection.receive().await?;
                let ends_round = response.ends_round;
                if sender.send(response).await.is_err() || ends_round {
                    return Ok::<_, Status>(());
                }
            }
        };
        // Wait for both the writer and the receiver, even after an error, because the next attempt reopens the files.
        let (written, received) = tokio::join!(written, received);
        let writer = written.context("cannot write the volume")?;
        Ok(received.map(|()| writer)?)
    }

    fn assigned_move(&self) -> Result<AssignedMove> {
        let transfer = self.volumes.assigned_volume(&self.key.0).and_then(|volume| volume.active_move);
        transfer
            .filter(|transfer| transfer.generation == self.key.1)
            .context("the volume move is no longer in progress")
    }

    fn update(&self, change: impl FnOnce(&mut IncomingMove)) {
        self.volumes.lock_incoming_moves().get_mut(&self.key).map(change);
    }
}

impl Connection {
    async fn receive(&mut self) -> Result<pb::PullResponse, Status> {
        self.responses
            .message()
            .await?
            .ok_or_else(|| Status::unavailable("connection closed by the source node"))
    }
}

/// Checks that the volume fits on disk, and sends the source a list of the files already here. Also returns their size.
fn prepare_target(
    root: &Path,
    total_bytes: u64,
    requests: &mpsc::Sender<pb::PullRequest>,
) -> Result<(Writer, u64)> {
    let present = measure_tree(root)?.bytes;
    let disk = rustix::fs::statvfs(root)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let needed = total_bytes.saturating_add(total_bytes / 10).saturating_sub(present);
    ensure!(
        needed <= free,
        "the volume needs {} MiB, but the target node's disk has {} MiB free",
        needed.div_ceil(1 << 20),
        free >> 20
    );
    let send =
        |files| requests.blocking_send(pb::PullRequest { what: Some(What::Manifest(Manifest { files })) });
    let mut batch = Vec::new();
    let mut bytes = 0;
    for file in Scanner::manifest(root)?.flat_map(|(path, file)| wire::encode_file(&path, file)) {
        bytes += file.encoded_len();
        batch.push(file);
        if bytes >= wire::BATCH_BYTES {
            // If the send fails, the next response carries the error.
            bytes = 0;
            _ = send(std::mem::take(&mut batch));
        }
    }
    let _ = send(batch);
    Ok((Writer::open(root)?, present))
}

/// Whether the error is a connection failure, or comes from a source that is restarting.
fn is_transient(status: &Status) -> bool {
    !matches!(
        status.code(),
        Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented | Code::OutOfRange
    )
}
