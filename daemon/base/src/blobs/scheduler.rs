//! Schedules blob downloads. One node fetches a blob first; each node that has the blob then serves several more.
//! As a result, a blob is pulled from its registry only once and no node is overloaded.

use rswarm_containers::image::Digest;
use rswarm_control::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The maximum number of concurrent downloads of a blob per node that has the blob.
const DOWNLOADS_PER_HOLDER: usize = 4;
/// The maximum number of holders tracked per blob, and suggested to a fetching node.
const HOLDERS_MAX: usize = 64;
const SUGGESTED_MAX: usize = 3;
/// The maximum number of blobs tracked, and of nodes waiting for a single blob.
const BLOBS_MAX: usize = 4096;
const WAITING_MAX: usize = 4096;

/// One manager's record of the download permits for all blobs.
#[derive(Default)]
pub struct DownloadScheduler {
    blobs: Mutex<BTreeMap<Digest, BlobDownloads>>,
}

#[derive(Default)]
struct BlobDownloads {
    /// The nodes that have the blob, in the order in which to try them.
    holders: VecDeque<NodeId>,
    /// The number of nodes that are fetching the blob.
    active_downloads: usize,
    waiting: VecDeque<Waiter>,
}

struct Waiter {
    node: NodeId,
    excluded_nodes: BTreeSet<NodeId>,
    grant: oneshot::Sender<DownloadPermit>,
}

/// A node's permit to fetch a blob. It is released on drop.
pub struct DownloadPermit {
    scheduler: Arc<DownloadScheduler>,
    digest: Digest,
    node: NodeId,
    /// The nodes that have the blob; empty if none is known.
    pub holders: Vec<NodeId>,
    /// Whether the node has finished downloading the blob.
    pub is_complete: bool,
    /// Whether the node serves the blob to other nodes while it is still downloading it.
    is_relaying: bool,
}

/// The error when too many blobs are being fetched to track another.
#[derive(Debug)]
pub struct TooManyDownloads;

impl DownloadScheduler {
    /// Requests a permit, which is granted now or later. A node that gives up waiting drops the receiver. The nodes
    /// in `except` have failed to send the blob.
    pub fn request_permit(
        self: &Arc<Self>,
        node: NodeId,
        digest: &Digest,
        except: BTreeSet<NodeId>,
    ) -> Result<oneshot::Receiver<DownloadPermit>, TooManyDownloads> {
        let (sender, permit) = oneshot::channel();
        let mut blobs = self.lock();
        if blobs.len() >= BLOBS_MAX && !blobs.contains_key(digest) {
            let idle = |blob: &BlobDownloads| blob.active_downloads == 0 && blob.waiting.is_empty();
            // Evict an idle blob's entry. Its holders can be rediscovered by querying the nodes.
            let idle = blobs.iter().find(|(_, blob)| idle(blob)).map(|(digest, _)| digest.clone());
            blobs.remove(&idle.ok_or(TooManyDownloads)?);
        }
        let blob = blobs.entry(digest.clone()).or_default();
        blob.waiting.retain(|waiting| !waiting.grant.is_closed());
        if blob.waiting.len() >= WAITING_MAX {
            return Err(TooManyDownloads);
        }
        blob.waiting.push_back(Waiter { node, excluded_nodes: except, grant: sender });
        let undelivered = self.grant_permits(digest, blob);
        drop(blobs);
        drop(undelivered);
        Ok(permit)
    }

    /// Grants permits to the nodes that can start fetching now. Returns the permits of nodes that stopped waiting,
    /// so that the caller can drop them after releasing the lock.
    fn grant_permits(self: &Arc<Self>, digest: &Digest, blob: &mut BlobDownloads) -> Vec<DownloadPermit> {
        let mut undelivered = Vec::new();
        let mut at = 0;
        while at < blob.waiting.len() {
            let waiting = &blob.waiting[at];
            let useful =
                |holder: &&NodeId| **holder != waiting.node && !waiting.excluded_nodes.contains(*holder);
            let holders: Vec<NodeId> =
                blob.holders.iter().filter(useful).take(SUGGESTED_MAX).copied().collect();
            // If every holder has already failed for this node, do not make the node wait for a holder.
            let all_holders_failed = holders.is_empty() && !blob.holders.is_empty();
            if !all_holders_failed
                && blob.active_downloads >= (DOWNLOADS_PER_HOLDER * blob.holders.len()).max(1)
            {
                at += 1;
                continue;
            }
            let Some(Waiter { node, grant: sender, .. }) = blob.waiting.remove(at) else { break };
            if let Some(requested) = holders.first() {
                blob.holders.retain(|holder| holder != requested);
                blob.holders.push_back(*requested);
            }
            blob.active_downloads += 1;
            let download_scheduler = self.clone();
            let digest = digest.clone();
            if let Err(permit) = sender.send(DownloadPermit {
                scheduler: download_scheduler,
                digest,
                node,
                holders,
                is_complete: false,
                is_relaying: false,
            }) {
                undelivered.push(permit);
            }
        }
        undelivered
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, BlobDownloads>> {
        self.blobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DownloadPermit {
    /// Records that the node has the start of the blob, so that others can copy from it.
    pub fn mark_relaying(&mut self) {
        let mut blobs = self.scheduler.lock();
        let Some(blob) = blobs.get_mut(&self.digest) else { return };
        if blob.holders.contains(&self.node) || blob.holders.len() >= HOLDERS_MAX {
            return;
        }
        self.is_relaying = true;
        // Append the node last, since nodes with the whole blob are better sources.
        blob.holders.push_back(self.node);
        let undelivered = self.scheduler.grant_permits(&self.digest, blob);
        drop(blobs);
        drop(undelivered);
    }
}

impl Drop for DownloadPermit {
    fn drop(&mut self) {
        let mut blobs = self.scheduler.lock();
        let Some(blob) = blobs.get_mut(&self.digest) else { return };
        blob.active_downloads = blob.active_downloads.saturating_sub(1);
        if self.is_relaying && !self.is_complete {
            blob.holders.retain(|holder| *holder != self.node);
        }
        if self.is_complete && !blob.holders.contains(&self.node) {
            blob.holders.push_front(self.node);
            blob.holders.truncate(HOLDERS_MAX);
        }
        let undelivered = self.scheduler.grant_permits(&self.digest, blob);
        drop(blobs);
        drop(undelivered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(
        download_scheduler: &Arc<DownloadScheduler>,
        node: u64,
        except: &[u64],
    ) -> oneshot::Receiver<DownloadPermit> {
        let except = except.iter().map(|node| NodeId(*node)).collect();
        download_scheduler.request_permit(NodeId(node), &Digest::compute(b"blob"), except).unwrap()
    }

    fn finish(mut permit: DownloadPermit, fetched: bool) {
        permit.is_complete = fetched;
    }

    fn expect_permit(permit: &mut oneshot::Receiver<DownloadPermit>) -> DownloadPermit {
        permit.try_recv().expect("it is its turn")
    }

    #[test]
    fn one_node_fetches_a_blob_and_the_others_learn_which_nodes_have_it() {
        let download_scheduler = Arc::new(DownloadScheduler::default());
        let mut all: Vec<_> = (1..=8).map(|node| request(&download_scheduler, node, &[])).collect();
        let first = expect_permit(&mut all[0]);
        assert!(first.holders.is_empty());
        assert!(all[1..].iter_mut().all(|permit| permit.try_recv().is_err()));
        finish(first, true);
        let next: Vec<DownloadPermit> =
            all[1..].iter_mut().filter_map(|permit| permit.try_recv().ok()).collect();
        assert_eq!(next.len(), DOWNLOADS_PER_HOLDER);
        assert!(next.iter().all(|permit| permit.holders == [NodeId(1)]));
        next.into_iter().for_each(|permit| finish(permit, true));
        assert_eq!(all[1..].iter_mut().filter_map(|permit| permit.try_recv().ok()).count(), 3);
    }

    #[test]
    fn the_permit_passes_on_when_a_node_fails_or_cancels() {
        let download_scheduler = Arc::new(DownloadScheduler::default());
        let mut one = request(&download_scheduler, 1, &[]);
        let gone = request(&download_scheduler, 2, &[]);
        let mut three = request(&download_scheduler, 3, &[]);
        let first = expect_permit(&mut one);
        drop(gone);
        assert!(three.try_recv().is_err());
        finish(first, false);
        assert!(expect_permit(&mut three).holders.is_empty());
        // A node that gives up just as its permit is granted does not block the others.
        let four = request(&download_scheduler, 4, &[]);
        let mut five = request(&download_scheduler, 5, &[]);
        drop(four);
        assert!(expect_permit(&mut five).holders.is_empty());
    }

    #[test]
    fn a_node_that_could_not_send_a_blob_is_not_named_again_nor_waited_for() {
        let download_scheduler = Arc::new(DownloadScheduler::default());
        finish(expect_permit(&mut request(&download_scheduler, 1, &[])), true);
        let mut waiting: Vec<_> = (2..=5).map(|node| request(&download_scheduler, node, &[])).collect();
        let held: Vec<DownloadPermit> = waiting.iter_mut().map(expect_permit).collect();
        assert!(expect_permit(&mut request(&download_scheduler, 6, &[1])).holders.is_empty());
        drop(held);
    }

    #[test]
    fn a_node_with_part_of_a_blob_is_a_source_while_more_may_arrive() {
        let download_scheduler = Arc::new(DownloadScheduler::default());
        let mut all: Vec<_> = (1..=6).map(|node| request(&download_scheduler, node, &[])).collect();
        let mut first = expect_permit(&mut all[0]);
        first.mark_relaying();
        let mut followers: Vec<DownloadPermit> =
            all[1..].iter_mut().filter_map(|permit| permit.try_recv().ok()).collect();
        assert_eq!(followers.len(), DOWNLOADS_PER_HOLDER - 1, "it has itself to look after");
        assert!(followers.iter().all(|permit| permit.holders == [NodeId(1)]));
        followers[0].mark_relaying();
        let rest: Vec<DownloadPermit> =
            all[1..].iter_mut().filter_map(|permit| permit.try_recv().ok()).collect();
        assert_eq!(rest.len(), 2);
        // After an interruption the node is no longer a holder. Once no other node is fetching, the next one
        // starts afresh.
        finish(first, false);
        drop((followers, rest));
        assert!(expect_permit(&mut request(&download_scheduler, 7, &[])).holders.is_empty());
    }

    #[test]
    fn the_number_of_remembered_blobs_is_bounded() {
        let download_scheduler = Arc::new(DownloadScheduler::default());
        for number in 0..BLOBS_MAX as u64 + 10 {
            let digest = Digest::compute(&number.to_le_bytes());
            finish(
                expect_permit(
                    &mut download_scheduler.request_permit(NodeId(1), &digest, BTreeSet::new()).unwrap(),
                ),
                true,
            );
        }
        assert_eq!(download_scheduler.lock().len(), BLOBS_MAX);
        let held: Vec<_> =
            (0..=WAITING_MAX as u64).map(|node| request(&download_scheduler, node, &[])).collect();
        assert!(
            download_scheduler.request_permit(NodeId(1), &Digest::compute(b"blob"), BTreeSet::new()).is_err()
        );
        drop(held);
    }
}
