//! The gRPC service `Blobs`: sends this node's blobs to other nodes, and on a manager decides which node
//! fetches a blob next.

use super::ManagerState;
use super::scheduler::{DownloadPermit, DownloadScheduler};
use crate::rpc::{Reply, Stream, access, stream_from_channel};
use bytes::Bytes;
use rswarm_containers::image::{BlobProgress, Digest, IncomingBlob, Store};
use rswarm_control::ids::NodeId;
use rswarm_control::model::{NodeStatus, Role};
use rswarm_control::rules::images::BUILT_ON_LABEL;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::blob_turn::What;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tonic::{Request, Response, Status, Streaming};

/// The maximum number of concurrent blob uploads, and of download permits granted or awaited.
const UPLOADS_MAX: usize = 32;
const PERMITS_MAX: usize = 8192;
/// The chunk size, and how many chunks may be queued for a slow network.
const CHUNK_BYTES: usize = 256 << 10;
const QUEUE_CAPACITY: usize = 4;
/// How long incoming bytes are batched before they are forwarded, and how often a waiting node gets a
/// keepalive.
const BATCH_WINDOW: Duration = Duration::from_millis(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// Size limits: digests per `Have` call, nodes that a request may exclude, and nodes suggested as sources when no node
/// is known to have the blob.
const DIGESTS_MAX: usize = 1024;
const EXCLUDED_NODES_MAX: usize = 1024;
const CANDIDATES_MAX: usize = 64;

/// The gRPC service `Blobs`.
pub struct Blobs {
    images: Arc<Store>,
    manager: ManagerState,
    scheduler: Arc<DownloadScheduler>,
    send_permits: Arc<Semaphore>,
    watch_permits: Arc<Semaphore>,
}

impl Blobs {
    /// Creates the service for the blobs in this image store.
    pub fn new(images: Arc<Store>, manager: ManagerState) -> Self {
        let slots = |count| Arc::new(Semaphore::new(count));
        let sent = slots(UPLOADS_MAX);
        let watched = slots(PERMITS_MAX);
        Self { images, manager, scheduler: Arc::default(), send_permits: sent, watch_permits: watched }
    }
}

fn parse_digest(text: &str) -> Result<Digest, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("{error}")))
}

#[tonic::async_trait]
impl pb::blobs_server::Blobs for Blobs {
    async fn turn(&self, request: Request<Streaming<pb::BlobTurn>>) -> Reply<Stream<pb::BlobPlaces>> {
        let node = access::calling_node(&request)?;
        let manager =
            (self.manager)().ok_or_else(|| Status::failed_precondition("this node is not a manager"))?;
        let slot = self.watch_permits.clone().try_acquire_owned();
        let slot = slot.map_err(|_| Status::resource_exhausted("too many blobs are being fetched"))?;
        let mut input = request.into_inner();
        let Some(pb::BlobTurn { what: Some(What::Wanted(blob_request)) }) = input.message().await? else {
            return Err(Status::invalid_argument("the first message must specify the blob"));
        };
        let digest = parse_digest(&blob_request.digest)?;
        if blob_request.except.len() > EXCLUDED_NODES_MAX {
            return Err(Status::invalid_argument(format!(
                "the request excludes too many nodes (maximum {EXCLUDED_NODES_MAX})"
            )));
        }
        let except: BTreeSet<NodeId> =
            blob_request.except.iter().filter_map(|node| node.parse().ok()).collect();
        let busy = |_| Status::resource_exhausted("too many blobs are being fetched");
        let requested = self.scheduler.request_permit(node, &digest, except.clone()).map_err(busy)?;
        let (sender, receiver) = mpsc::channel(1);
        crate::background::spawn(async move {
            let _slot = slot;
            let mut permit: DownloadPermit = tokio::select! {
                () = sender.closed() => return,
                permit = requested => match permit { Ok(permit) => permit, Err(_) => return },
            };
            let places = blob_sources(&manager.state(), &permit, &digest, node, &except);
            if sender.send(Ok(places)).await.is_err() {
                return;
            }
            loop {
                let received = tokio::select! {
                    () = sender.closed() => return,
                    received = input.message() => received,
                };
                match received {
                    Ok(Some(pb::BlobTurn { what: Some(What::Coming(true)) })) => permit.mark_relaying(),
                    Ok(Some(pb::BlobTurn { what: Some(What::Fetched(true)) })) => {
                        permit.is_complete = true;
                        return;
                    }
                    _ => return,
                }
            }
        });
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn have(&self, request: Request<pb::BlobList>) -> Reply<pb::BlobList> {
        let requested = request.into_inner().digests;
        if requested.len() > DIGESTS_MAX {
            return Err(Status::invalid_argument(format!("too many digests (maximum {DIGESTS_MAX})")));
        }
        let parsed_digests =
            requested.iter().map(|text| parse_digest(text)).collect::<Result<Vec<_>, _>>()?;
        let images = self.images.clone();
        let check = move || {
            let available = parsed_digests.iter().filter(|digest| images.open_blob(digest).is_ok());
            available.map(ToString::to_string).collect()
        };
        let digests = crate::background::spawn_blocking(check).await;
        let digests = digests.map_err(|_| Status::internal("the image store panicked"))?;
        Ok(Response::new(pb::BlobList { digests }))
    }

    async fn fetch(&self, request: Request<pb::BlobRequest>) -> Reply<Stream<pb::BlobChunk>> {
        let digest = parse_digest(&request.into_inner().digest)?;
        let slot = self.send_permits.clone().try_acquire_owned();
        let slot = slot.map_err(|_| Status::resource_exhausted("too many blobs are being sent"))?;
        let images = self.images.clone();
        let open = move || match images.open_blob(&digest) {
            Ok(file) => Ok(LocalBlob::Complete(file)),
            // If the blob is not being downloaded either, try to open it again: the download may have completed between
            // the two checks.
            Err(error) => match images.incoming_blob(&digest) {
                Some(arriving) => Ok(LocalBlob::Incoming(arriving)),
                None => images.open_blob(&digest).map(LocalBlob::Complete).map_err(|_| error),
            },
        };
        let opened = crate::background::spawn_blocking(open).await;
        let opened = opened.map_err(|_| Status::internal("the image store panicked"))?;
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let mut file = match opened.map_err(|error| Status::not_found(error.to_string()))? {
            LocalBlob::Complete(file) => file,
            LocalBlob::Incoming(arriving) => {
                crate::background::spawn(async move {
                    let _slot = slot;
                    relay_blob(arriving, &sender).await;
                });
                return Ok(Response::new(stream_from_channel(receiver)));
            }
        };
        crate::background::spawn_blocking(move || {
            let _slot = slot;
            loop {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let read = file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
                let chunk = match read {
                    Ok(0) => return,
                    Ok(_) => Ok(pb::BlobChunk { data: Bytes::from(chunk) }),
                    Err(error) => Err(Status::data_loss(error.to_string())),
                };
                if sender.blocking_send(chunk).is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(stream_from_channel(receiver)))
    }
}

/// A blob in this node's store.
enum LocalBlob {
    Complete(File),
    Incoming(IncomingBlob),
}

/// Sends a blob while it is still arriving. The stream ends without an error only if the whole blob has the
/// right digest.
async fn relay_blob(arriving: IncomingBlob, to: &mpsc::Sender<Result<pb::BlobChunk, Status>>) {
    let IncomingBlob { file, mut progress } = arriving;
    let file = Arc::new(file);
    let mut sent = 0;
    loop {
        let Some(available) = wait_for_more(&mut progress, sent).await else {
            let _ = to.send(Err(Status::aborted("the source node's own download of the blob failed"))).await;
            return;
        };
        if available.bytes == sent
            && !available.is_complete
            && to.send(Ok(pb::BlobChunk::default())).await.is_err()
        {
            return;
        }
        while sent < available.bytes {
            let length = (available.bytes - sent).min(CHUNK_BYTES as u64) as usize;
            let file = file.clone();
            let at = sent;
            let read = crate::background::spawn_blocking(move || {
                let mut chunk = vec![0; length];
                file.read_exact_at(&mut chunk, at).map(|()| chunk)
            });
            let chunk = match read.await {
                Ok(Ok(chunk)) => Ok(pb::BlobChunk { data: Bytes::from(chunk) }),
                Ok(Err(error)) => Err(Status::data_loss(error.to_string())),
                Err(_) => return,
            };
            let broken = chunk.is_err();
            if to.send(chunk).await.is_err() || broken {
                return;
            }
            sent += length as u64;
        }
        if available.is_complete {
            return;
        }
    }
}

/// Waits until more than `sent` bytes of the blob have arrived, a full chunk if possible, or until
/// [`KEEPALIVE_INTERVAL`] has passed. Returns `None` if the transfer has failed.
async fn wait_for_more(progress: &mut watch::Receiver<BlobProgress>, sent: u64) -> Option<BlobProgress> {
    let next_progress =
        async { progress.wait_for(|it| it.is_complete || it.bytes > sent).await.map(|it| *it).ok() };
    let available = match tokio::time::timeout(KEEPALIVE_INTERVAL, next_progress).await {
        Ok(available) => available?,
        Err(_) => return Some(BlobProgress { bytes: sent, is_complete: false }),
    };
    let has_full_chunk = |it: &BlobProgress| it.is_complete || it.bytes >= sent + CHUNK_BYTES as u64;
    if has_full_chunk(&available) {
        return Some(available);
    }
    // Batch several packets before forwarding them, but wait only briefly.
    let gathered = async { progress.wait_for(has_full_chunk).await.map(|it| *it).ok() };
    match tokio::time::timeout(BATCH_WINDOW, gathered).await {
        Ok(available) => available,
        Err(_) => Some(*progress.borrow()),
    }
}

/// The nodes to ask for a blob: its known holders, or else a sample of other nodes.
fn blob_sources(
    state: &State,
    permit: &DownloadPermit,
    digest: &Digest,
    local_node: NodeId,
    except: &BTreeSet<NodeId>,
) -> pb::BlobPlaces {
    let to_source =
        |node: NodeId, addr: &str| pb::BlobPlace { node: node.to_string(), addr: addr.to_owned() };
    let holders = permit.holders.iter().filter_map(|holder| state.node(*holder));
    let places: Vec<_> = holders.map(|node| to_source(node.id, &node.addr)).collect();
    if !places.is_empty() {
        return pb::BlobPlaces { places, certain: true, hears_coming: true };
    }
    let ready = state.nodes().filter(|node| node.status == NodeStatus::Ready);
    let mut other_nodes: Vec<_> =
        ready.filter(|node| node.id != local_node && !except.contains(&node.id)).collect();
    if other_nodes.len() > CANDIDATES_MAX {
        // Prefer managers and nodes that built images, because they may have the only copy. The rest of the selection
        // differs for each blob, so that no other node is asked for all blobs.
        let labels = state.services().filter_map(|service| service.desired_spec().labels.get(BUILT_ON_LABEL));
        let builders: BTreeSet<NodeId> = labels.filter_map(|node| node.parse().ok()).collect();
        other_nodes.sort_by_cached_key(|node| {
            let is_likely = node.role == Role::Manager || builders.contains(&node.id);
            (!is_likely, super::rendezvous_rank(digest, &node.id.to_string()))
        });
        other_nodes.truncate(CANDIDATES_MAX);
    }
    let places = other_nodes.into_iter().map(|node| to_source(node.id, &node.addr)).collect();
    pb::BlobPlaces { places, certain: false, hears_coming: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    /// A blob of which part has arrived, and the sender of its progress.
    fn coming(bytes: &[u8]) -> (IncomingBlob, watch::Sender<BlobProgress>) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        let (sender, progress) = watch::channel(BlobProgress::default());
        (IncomingBlob { file, progress }, sender)
    }

    #[tokio::test]
    async fn an_arriving_blob_is_passed_on_and_ends_only_when_it_is_complete() {
        let bytes: Vec<u8> = (0..2 * CHUNK_BYTES + 7).map(|at| at as u8).collect();
        let (arriving, progress) = coming(&bytes);
        let (sender, mut chunks) = mpsc::channel(QUEUE_CAPACITY);
        let passing = tokio::spawn(async move { relay_blob(arriving, &sender).await });
        let mut got = Vec::new();
        for available in [5, CHUNK_BYTES, bytes.len()] {
            progress.send_replace(BlobProgress { bytes: available as u64, is_complete: false });
            while got.len() < available {
                got.extend_from_slice(&chunks.recv().await.unwrap().unwrap().data);
            }
        }
        assert_eq!(got, bytes);
        assert!(chunks.try_recv().is_err(), "it has not ended: nobody has said that it is right");
        progress.send_replace(BlobProgress { bytes: bytes.len() as u64, is_complete: true });
        drop(progress);
        assert!(chunks.recv().await.is_none());
        passing.await.unwrap();
    }

    #[tokio::test]
    async fn an_interrupted_blob_ends_with_an_error() {
        let (arriving, progress) = coming(b"part");
        let (sender, mut chunks) = mpsc::channel(QUEUE_CAPACITY);
        progress.send_replace(BlobProgress { bytes: 4, is_complete: false });
        let passing = tokio::spawn(async move { relay_blob(arriving, &sender).await });
        assert_eq!(chunks.recv().await.unwrap().unwrap().data, b"part"[..]);
        drop(progress);
        assert_eq!(chunks.recv().await.unwrap().unwrap_err().code(), tonic::Code::Aborted);
        passing.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_node_learns_that_the_sender_waits_too() {
        let (arriving, progress) = coming(b"");
        let (sender, mut chunks) = mpsc::channel(QUEUE_CAPACITY);
        let passing = tokio::spawn(async move { relay_blob(arriving, &sender).await });
        assert!(chunks.recv().await.unwrap().unwrap().data.is_empty());
        drop((progress, chunks));
        passing.await.unwrap();
    }
}
