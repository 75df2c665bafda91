//! The source side of a volume move.

use super::{NodeVolumes, run_blocking, wire};
use pb::pull_request::{Open, What};
use prost::Message as _;
use rswarm_base::rpc::{Reply, Sink, Stream, access, stream_from_channel};
use rswarm_containers::volume::sync::{Scanner, measure_tree};
use rswarm_control::ids::NodeId;
use rswarm_control::rules::volume_copies::{VolumeRole, active_copy};
use rswarm_proto::v1 as pb;
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

/// How long to wait for this node's assignment to catch up with the target node's.
const MAX_ASSIGNMENT_LAG: Duration = Duration::from_secs(5);
/// The maximum size of a target's file list, in bytes: enough for several million files, or 10 TiB of data.
const MANIFEST_BYTES_MAX: usize = 1 << 30;
/// How many messages may be queued for sending.
const SEND_QUEUE_CAPACITY: usize = 8;

/// The gRPC service `VolumeTransfer`.
pub struct TransferService(pub(crate) NodeVolumes);

#[tonic::async_trait]
impl pb::volume_transfer_server::VolumeTransfer for TransferService {
    async fn pull(&self, request: Request<Streaming<pb::PullRequest>>) -> Reply<Stream<pb::PullResponse>> {
        let target = access::calling_node(&request)?;
        let mut requests = request.into_inner();
        let Some(pb::PullRequest { what: Some(What::Open(open)) }) = requests.message().await? else {
            return Err(Status::invalid_argument("the first message must identify the volume move"));
        };
        let source = TransferSource { volumes: self.0.clone(), open, target };
        let mut assignment = source.volumes.assignment.clone();
        let name = &source.open.name;
        let assigned = assignment.wait_for(|it| source.source_generation(it.volumes.get(name)).is_some());
        if !matches!(tokio::time::timeout(MAX_ASSIGNMENT_LAG, assigned).await, Ok(Ok(_))) {
            return Err(not_assigned_error());
        }
        let (sink, responses) = mpsc::channel(SEND_QUEUE_CAPACITY);
        rswarm_base::background::spawn(async move {
            tokio::select! {
                () = sink.closed() => {}
                served = source.serve(requests, &sink) => if let Err(status) = served {
                    let _ = sink.send(Err(status)).await;
                },
            }
        });
        Ok(Response::new(stream_from_channel(responses)))
    }
}

struct TransferSource {
    volumes: NodeVolumes,
    open: Open,
    target: NodeId,
}

impl TransferSource {
    async fn serve(
        &self,
        mut requests: Streaming<pb::PullRequest>,
        sink: &Sink<pb::PullResponse>,
    ) -> Result<(), Status> {
        self.await_copy(false).await?;
        let store = self.volumes.store.clone();
        let name = self.open.name.clone();
        let opened = run_blocking(move || {
            let path = store.movable_path(&name)?;
            anyhow::Ok((Scanner::open(&path)?, measure_tree(&path)?.bytes))
        });
        let (mut scanner, total_bytes) = opened.await.map_err(error_status)?;
        let _ = sink.send(Ok(pb::PullResponse { total_bytes, ..Default::default() })).await;
        let mut manifest_bytes = 0;
        while let Some(request) = requests.message().await? {
            match request.what {
                Some(What::Manifest(manifest)) => {
                    manifest_bytes += manifest.encoded_len() + manifest.files.len() * size_of::<[u64; 16]>();
                    if manifest_bytes > MANIFEST_BYTES_MAX {
                        return Err(Status::failed_precondition(
                            "the target node's existing copy of the volume has too many files",
                        ));
                    }
                    manifest
                        .files
                        .iter()
                        .map(wire::decode_file)
                        .for_each(|(path, file)| scanner.mark_present(path, file));
                }
                Some(What::Round(round)) => {
                    self.await_copy(round.last).await?;
                    let sink = sink.clone();
                    scanner = run_blocking(move || send_round(scanner, !round.last, &sink))
                        .await
                        .map_err(error_status)?;
                }
                Some(What::Open(_)) | None => {
                    return Err(Status::invalid_argument("unexpected message in a volume move"));
                }
            }
        }
        Ok(())
    }

    /// The generation of this node's copy, if the managers are moving the volume to the calling node.
    fn source_generation(
        &self,
        volume: Option<&rswarm_control::rules::volume_copies::AssignedVolume>,
    ) -> Option<u64> {
        let volume = volume.filter(|volume| volume.role == VolumeRole::Home)?;
        let transfer = volume.active_move.as_ref()?;
        ((transfer.peer, transfer.generation) == (self.target, self.open.generation))
            .then_some(volume.generation)
    }

    /// Waits until this node's active copy of the volume is up to date and, if `sealed` is set, closed to new mounts
    /// for this move.
    async fn await_copy(&self, sealed: bool) -> Result<(), Status> {
        let mut assignment = self.volumes.assignment.clone();
        let mut changes = self.volumes.store.watch_retained();
        loop {
            changes.mark_unchanged();
            let generation =
                self.source_generation(assignment.borrow_and_update().volumes.get(&self.open.name));
            let generation = generation.ok_or_else(not_assigned_error)?;
            let copies = self.volumes.copies_of(&self.open.name).await.map_err(error_status)?;
            let copy = active_copy(&copies).filter(|copy| copy.generation == generation);
            if copy.is_some_and(|copy| !sealed || copy.sealed_for == self.open.generation) {
                return Ok(());
            }
            let assigned = self.volumes.assigned_volume(&self.open.name);
            if copy.is_none()
                && rswarm_control::rules::volume_copies::next_step(assigned.as_ref(), &copies).is_none()
            {
                return Err(Status::failed_precondition(
                    "the source node does not have the volume's current copy",
                ));
            }
            tokio::select! {
                changed = assignment.changed() => changed.map_err(|_| not_assigned_error())?,
                _ = changes.changed() => {}
            }
        }
    }
}

fn send_round(mut scanner: Scanner, is_live: bool, sink: &Sink<pb::PullResponse>) -> io::Result<Scanner> {
    let send = |changes, ends_round| {
        let response = pb::PullResponse { changes, ends_round, total_bytes: 0 };
        sink.blocking_send(Ok(response)).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    };
    let mut batch = Vec::new();
    let mut bytes = 0;
    scanner.scan_round(is_live, &mut |change| {
        let change = wire::encode(change);
        bytes += change.encoded_len();
        batch.push(change);
        if bytes < wire::BATCH_BYTES {
            return Ok(());
        }
        bytes = 0;
        send(std::mem::take(&mut batch), false)
    })?;
    send(batch, true).map(|()| scanner)
}

fn not_assigned_error() -> Status {
    Status::unavailable("this volume move is not assigned to the source node")
}

fn error_status(error: anyhow::Error) -> Status {
    Status::failed_precondition(format!("the source cannot read the volume: {error:#}"))
}
