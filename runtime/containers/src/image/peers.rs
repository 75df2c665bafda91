//! Fetches blobs from peer nodes before falling back to a registry. A blob is accepted only if its digest matches;
//! a peer that sends anything else is avoided for some time.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

use super::pull::{BlockingWorkers, ProgressCallback, PullProgress};
use super::scratch::is_disk_error;
use super::store::JSON_BLOB_BYTES_MAX;
use super::{Digest, IoContext, Result, Store};

/// How long a peer that sent corrupt data is avoided.
const BAD_PEER_BACKOFF: Duration = Duration::from_secs(600);
/// The maximum number of peers remembered as having sent corrupt data.
const BAD_PEERS_MAX: usize = 1000;
/// The base timeout for acquiring a download permit while other nodes fetch a blob. The time to download the blob at
/// [`DOWNLOAD_RATE_MIN`] is added to it.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(20);
const DOWNLOAD_RATE_MIN: u64 = 1 << 20;
/// A transfer is aborted if the peer sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of permit requests for a blob that none of the suggested peers can send.
const MAX_PERMIT_ATTEMPTS: usize = 4;

/// The interface through which the store obtains download permits and fetches blobs from other nodes.
pub trait BlobPeers: Send + Sync + 'static {
    /// Waits for a permit to download a blob. Returns `None` if no manager issues permits. The nodes in `except`
    /// failed to send the blob.
    fn turn<'a>(
        &'a self,
        digest: &'a Digest,
        except: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Option<DownloadPermit>>;

    /// Requests a blob from a node.
    fn fetch<'a>(
        &'a self,
        peer: &'a NodeAddress,
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<ChunkStream>>;
}

/// A node and its address.
pub type NodeAddress = (String, String);
/// The bytes of a blob as they arrive.
pub type ChunkStream = BoxStream<'static, io::Result<Bytes>>;

/// This node's permit to download a blob. Dropping it releases the permit.
pub struct DownloadPermit {
    /// Nodes that have the blob, in the order in which they should be tried.
    pub source_nodes: Vec<NodeAddress>,
    on_first_bytes: Option<Box<dyn FnOnce() + Send + Sync>>,
    on_fetched: Box<dyn FnOnce() + Send + Sync>,
}

impl DownloadPermit {
    /// `on_start` is called when the download starts, so that this node can relay the blob as it arrives.
    /// `on_fetched` is called with `guard` once this node has the complete blob; `guard` is kept alive until then.
    pub fn new<H: Send + Sync + 'static>(
        holders: Vec<NodeAddress>,
        guard: H,
        on_start: impl FnOnce() + Send + Sync + 'static,
        on_fetched: impl FnOnce(H) + Send + Sync + 'static,
    ) -> Self {
        Self {
            source_nodes: holders,
            on_first_bytes: Some(Box::new(on_start)),
            on_fetched: Box::new(move || on_fetched(guard)),
        }
    }

    /// Reports that the first bytes have arrived and can be read from the store. Only the first call has an
    /// effect.
    pub(super) fn notify_first_bytes(&mut self) {
        if let Some(on_start) = self.on_first_bytes.take() {
            on_start();
        }
    }

    pub(super) fn notify_fetched(self) {
        (self.on_fetched)();
    }
}

/// The result of looking for a blob on other nodes.
pub(super) enum PeerFetch {
    /// The blob is in the store.
    Stored,
    /// No peer has the blob. If this holds a permit, other nodes are waiting for this node to fetch the blob.
    Unavailable(Option<DownloadPermit>),
}

/// Fetches blobs from peers, and tracks which peers to avoid.
pub(super) struct PeerFetcher {
    peers: Arc<dyn BlobPeers>,
    bad_peers: Mutex<BTreeMap<String, Instant>>,
}

/// The reason why a node did not send a blob.
enum PeerError {
    /// The node sent data that does not match the digest or size.
    Corrupt(String),
    /// The transfer was interrupted, or the node does not have the blob.
    Unavailable(io::Error),
}

impl PeerFetcher {
    pub fn new(blob_peers: Arc<dyn BlobPeers>) -> Self {
        Self { peers: blob_peers, bad_peers: Mutex::default() }
    }

    /// Copies a blob from a peer into the store. `size` is `None` for a manifest, whose size is not known in advance.
    pub async fn fetch_blob(
        &self,
        store: &Store,
        workers: &BlockingWorkers,
        digest: &Digest,
        size: Option<u64>,
        report: Option<ProgressCallback<'_>>,
    ) -> Result<PeerFetch> {
        if store.has_blob(digest) {
            return Ok(PeerFetch::Stored);
        }
        let mut except = self.bad_peers();
        for _ in 0..MAX_PERMIT_ATTEMPTS {
            let Some(mut permit) = with_permit_timeout(size, self.peers.turn(digest, &except)).await else {
                break;
            };
            // Another pull on this node may have fetched the blob meanwhile.
            if store.has_blob(digest) {
                permit.notify_fetched();
                return Ok(PeerFetch::Stored);
            }
            if permit.source_nodes.is_empty() {
                return Ok(PeerFetch::Unavailable(Some(permit)));
            }
            for peer in std::mem::take(&mut permit.source_nodes) {
                let node = &peer.0;
                match self.fetch_from_peer(store, workers, &peer, &mut permit, digest, (size, report)).await?
                {
                    Ok(()) => {
                        permit.notify_fetched();
                        return Ok(PeerFetch::Stored);
                    }
                    Err(PeerError::Unavailable(error)) => {
                        tracing::debug!(node, %digest, %error, "cannot fetch the blob from a peer")
                    }
                    Err(PeerError::Corrupt(what)) => {
                        tracing::warn!(node, %digest, what, "peer sent a corrupt blob; no longer fetching from it");
                        self.mark_bad_peer(node);
                    }
                }
                except.insert(node.clone());
            }
        }
        Ok(PeerFetch::Unavailable(None))
    }

    async fn fetch_from_peer(
        &self,
        store: &Store,
        workers: &BlockingWorkers,
        peer: &NodeAddress,
        permit: &mut DownloadPermit,
        digest: &Digest,
        (size, report): (Option<u64>, Option<ProgressCallback<'_>>),
    ) -> Result<Result<(), PeerError>> {
        let mut ingest = store.begin_blob(size.unwrap_or(JSON_BLOB_BYTES_MAX))?;
        let opened = with_idle_timeout(self.peers.fetch(peer, digest)).await;
        let mut chunks = match opened {
            Ok(chunks) => chunks,
            Err(error) => return Ok(Err(PeerError::Unavailable(error))),
        };
        let mut since = Instant::now();
        while let Some(chunk) = with_idle_timeout(async { chunks.next().await.transpose() }).await.transpose()
        {
            let chunk = match chunk {
                Ok(chunk) if chunk.is_empty() && since.elapsed() > PERMIT_TIMEOUT => {
                    let waited =
                        io::Error::new(io::ErrorKind::TimedOut, "the peer's own download has stalled");
                    return Ok(Err(PeerError::Unavailable(waited)));
                }
                Ok(chunk) if chunk.is_empty() => continue,
                Ok(chunk) => chunk,
                Err(error) => return Ok(Err(PeerError::Unavailable(error))),
            };
            since = Instant::now();
            match ingest.write_all(&chunk) {
                Ok(()) => {
                    ingest.publish(digest);
                    permit.notify_first_bytes();
                }
                Err(error) if is_disk_error(&error) => {
                    return Err(error).io_context(|| format!("store blob {digest}"));
                }
                Err(error) => return Ok(Err(PeerError::Corrupt(error.to_string()))),
            }
            if let (Some(report), Some(total)) = (report, size) {
                report(PullProgress::Downloading { layer: digest.clone(), done: ingest.size(), total });
            }
        }
        let expected = digest.clone();
        match workers.run(move || ingest.commit(Some(&expected))).await {
            Ok(_) => Ok(Ok(())),
            Err(super::Error::Refused { why, .. }) => Ok(Err(PeerError::Corrupt(why))),
            Err(error) => Err(error),
        }
    }

    fn bad_peers(&self) -> BTreeSet<String> {
        let mut avoided = self.bad_peers.lock().unwrap_or_else(PoisonError::into_inner);
        avoided.retain(|_, since| since.elapsed() < BAD_PEER_BACKOFF);
        avoided.keys().cloned().collect()
    }

    fn mark_bad_peer(&self, node: &str) {
        let mut avoided = self.bad_peers.lock().unwrap_or_else(PoisonError::into_inner);
        if avoided.len() < BAD_PEERS_MAX {
            avoided.insert(node.to_owned(), Instant::now());
        }
    }
}

/// Limits the wait for a download permit. The node that fetches the blob first may have failed or be deliberately
/// slow, and the registry is still available as a fallback.
async fn with_permit_timeout(
    size: Option<u64>,
    permit: impl Future<Output = Option<DownloadPermit>>,
) -> Option<DownloadPermit> {
    let transfer_secs = size.unwrap_or(JSON_BLOB_BYTES_MAX) / DOWNLOAD_RATE_MIN;
    tokio::time::timeout(PERMIT_TIMEOUT + Duration::from_secs(transfer_secs), permit).await.ok().flatten()
}

async fn with_idle_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timeout_error =
        || io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for data from the peer");
    tokio::time::timeout(IDLE_TIMEOUT, work).await.unwrap_or_else(|_| Err(timeout_error()))
}
