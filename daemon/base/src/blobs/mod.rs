//! Transfers image blobs between nodes, over their existing connections. A manager decides which node fetches
//! a blob first, and tells the others which nodes they can download it from.

mod replicate;
mod scheduler;
mod serve;

use crate::identity::ManagerAddr;
use crate::rpc::dial::{Dialer, Purpose};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
pub use replicate::{ImageReplicator, parse_reference};
use rswarm_containers::image::{BlobPeers, ChunkStream, Digest, DownloadPermit};
use rswarm_control::ids::NodeId;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::blob_turn::What;
use rswarm_proto::v1::blobs_client::BlobsClient;
pub use serve::Blobs;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;

/// A manager's copy of the cluster state.
pub trait ReplicatedState: Send + Sync {
    /// The state as of the last applied entry.
    fn state(&self) -> Arc<State>;

    /// Watches the index of the last applied entry. The channel closes when the manager stops.
    fn watch(&self) -> watch::Receiver<u64>;
}

/// Returns this node's copy of the cluster state, while it is a manager.
pub type ManagerState = Arc<dyn Fn() -> Option<Box<dyn ReplicatedState>> + Send + Sync>;

/// The maximum number of managers that are asked for a download permit, one after the other.
const MANAGERS_MAX: usize = 3;
/// How long a manager that failed to grant a permit is skipped.
const FAILED_MANAGER_COOLDOWN: Duration = Duration::from_secs(10);
/// How long a node may take to report whether it has a blob.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for more responses after the first node reports that it has the blob, so that an unresponsive node
/// does not delay the download.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);
/// The maximum number of nodes from which a blob is requested.
const HOLDERS_MAX: usize = 3;

/// The other nodes of the cluster, as blob sources.
pub struct PeerNodes {
    local_node_id: String,
    dialer: Arc<Dialer>,
    managers: Box<dyn Fn() -> Vec<ManagerAddr> + Send + Sync>,
    /// Managers that failed to grant a permit, and the time of the failure.
    unresponsive: Mutex<BTreeMap<String, Instant>>,
}

impl PeerNodes {
    /// Creates a blob source for node `local_node`, which reaches its peers through this dialer.
    pub fn new(
        local_node: NodeId,
        dialer: Arc<Dialer>,
        managers: Box<dyn Fn() -> Vec<ManagerAddr> + Send + Sync>,
    ) -> Self {
        Self { local_node_id: local_node.to_string(), dialer, managers, unresponsive: Mutex::default() }
    }

    fn client(&self, node: &str, addr: &str) -> Option<BlobsClient> {
        self.dialer.channel(node, addr, Purpose::Blobs).ok().map(BlobsClient::new)
    }

    /// Queries these nodes for the blob, and returns the nodes that have it.
    async fn find_holders(&self, digest: &Digest, sources: Vec<pb::BlobPlace>) -> Vec<(String, String)> {
        let requested = sources.into_iter().map(|source| async move {
            let mut client = self.client(&source.node, &source.addr)?;
            let requested = pb::BlobList { digests: vec![digest.to_string()] };
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.have(requested)).await.ok()?.ok()?;
            let has_blob = response.into_inner().digests.iter().any(|stored| stored == digest.as_str());
            has_blob.then_some((source.node, source.addr))
        });
        let mut responses = requested.collect::<FuturesUnordered<_>>().filter_map(std::future::ready).boxed();
        let Some(first) = responses.next().await else { return Vec::new() };
        let mut holders: Vec<_> = responses.take_until(tokio::time::sleep(STRAGGLER_TIMEOUT)).collect().await;
        holders.push(first);
        // Sorted differently on each node, to spread the load.
        holders.sort_by_cached_key(|(node, _)| {
            rendezvous_rank(digest, &format!("{} {node}", self.local_node_id))
        });
        holders.truncate(HOLDERS_MAX);
        holders
    }

    async fn request_permit(
        &self,
        manager: &ManagerAddr,
        digest: &Digest,
        except: &BTreeSet<String>,
    ) -> Result<DownloadPermit, tonic::Status> {
        let unreachable = || tonic::Status::unavailable("the manager is unreachable");
        let mut client = self.client(&manager.node, &manager.addr).ok_or_else(unreachable)?;
        let (requests, request_queue) = mpsc::channel(3);
        let blob_request =
            pb::BlobWanted { digest: digest.to_string(), except: except.iter().cloned().collect() };
        let _ = requests.send(pb::BlobTurn { what: Some(What::Wanted(blob_request)) }).await;
        let mut responses = client.turn(ReceiverStream::new(request_queue)).await?.into_inner();
        let closed_error = || tonic::Status::unavailable("the manager closed the stream");
        let pb::BlobPlaces { places: sources, certain, hears_coming } =
            responses.message().await?.ok_or_else(closed_error)?;
        let sources = if certain {
            sources.into_iter().map(|source| (source.node, source.addr)).collect()
        } else {
            self.find_holders(digest, sources).await
        };
        let notifier = requests.clone();
        let notify_started = move || {
            if hears_coming {
                // The channel has capacity: this is the second of at most three messages.
                let _ = notifier.try_send(pb::BlobTurn { what: Some(What::Coming(true)) });
            }
        };
        Ok(DownloadPermit::new(
            sources,
            (requests, responses),
            notify_started,
            |(requests, mut responses)| {
                crate::background::spawn(async move {
                    let _ = requests.send(pb::BlobTurn { what: Some(What::Fetched(true)) }).await;
                    // Wait for the response, because dropping the call now could lose the last message.
                    let _ = tokio::time::timeout(RESPONSE_TIMEOUT, responses.message()).await;
                });
            },
        ))
    }
}

impl BlobPeers for PeerNodes {
    fn turn<'a>(
        &'a self,
        digest: &'a Digest,
        except: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Option<DownloadPermit>> {
        Box::pin(async move {
            let mut managers = (self.managers)();
            {
                let mut unresponsive = self.unresponsive.lock().unwrap_or_else(PoisonError::into_inner);
                unresponsive.retain(|_, since| since.elapsed() < FAILED_MANAGER_COOLDOWN);
                managers.retain(|manager| !unresponsive.contains_key(&manager.node));
            }
            // Order the managers by rendezvous hashing, so that all nodes ask the same manager first for a given blob.
            managers.sort_by_cached_key(|manager| rendezvous_rank(digest, &manager.node));
            for manager in managers.iter().take(MANAGERS_MAX) {
                match self.request_permit(manager, digest, except).await {
                    Ok(turn) => return Some(turn),
                    Err(status) => {
                        tracing::debug!(manager = manager.node, %digest, %status, "cannot get a download permit from the manager");
                        let mut unresponsive =
                            self.unresponsive.lock().unwrap_or_else(PoisonError::into_inner);
                        unresponsive.insert(manager.node.clone(), Instant::now());
                    }
                }
            }
            None
        })
    }

    fn fetch<'a>(
        &'a self,
        (node, addr): &'a (String, String),
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<ChunkStream>> {
        Box::pin(async move {
            let mut client = self.client(node, addr).ok_or(io::ErrorKind::AddrNotAvailable)?;
            let request = pb::BlobRequest { digest: digest.to_string() };
            let chunks = client.fetch(request).await.map_err(io::Error::other)?.into_inner();
            let chunks = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other));
            Ok(chunks.boxed())
        })
    }
}

/// A node's rank for one blob (rendezvous hashing). The order is the same on all nodes, and differs between blobs.
fn rendezvous_rank(digest: &Digest, node: &str) -> String {
    Digest::compute(format!("{} {node}", digest.hex()).as_bytes()).hex().to_owned()
}
