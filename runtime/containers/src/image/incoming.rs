//! Blobs that are still downloading. They are unpacked and relayed to other nodes while they arrive. The unpacking
//! thread and those nodes see a blob as complete only after its digest has been verified here. Other nodes also verify
//! the digest themselves.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{Digest, Store};

/// The progress of a blob download.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlobProgress {
    /// The bytes received so far.
    pub bytes: u64,
    /// The blob is complete, and has the right digest.
    pub is_complete: bool,
}

/// A blob that is being received.
pub struct IncomingBlob {
    /// The file with the bytes received so far. It stays readable even if the blob is moved or deleted.
    pub file: File,
    /// The progress. If its sender is dropped before the blob is complete, the transfer has failed.
    pub progress: watch::Receiver<BlobProgress>,
}

/// The blobs that a store is receiving. Of two concurrent downloads of the same blob, only the first is listed.
#[derive(Default)]
pub(super) struct IncomingBlobs {
    downloads: Mutex<BTreeMap<Digest, Download>>,
    /// Notified whenever a blob is added.
    blob_added: watch::Sender<()>,
}

struct Download {
    path: PathBuf,
    progress: watch::Receiver<BlobProgress>,
}

/// Publishes a blob's progress to readers until it is dropped.
pub(super) struct ProgressPublisher {
    incoming_blobs: Arc<IncomingBlobs>,
    digest: Digest,
    progress: watch::Sender<BlobProgress>,
}

impl IncomingBlobs {
    /// Publishes the blob that is being written to `path`. Returns `None` if another copy is already published.
    pub fn publish(
        self: &Arc<Self>,
        digest: &Digest,
        path: PathBuf,
        bytes: u64,
    ) -> Option<ProgressPublisher> {
        let mut downloads = self.downloads.lock().unwrap_or_else(PoisonError::into_inner);
        if downloads.contains_key(digest) {
            return None;
        }
        let (sender, progress) = watch::channel(BlobProgress { bytes, is_complete: false });
        downloads.insert(digest.clone(), Download { path, progress });
        drop(downloads);
        self.blob_added.send_replace(());
        Some(ProgressPublisher { incoming_blobs: self.clone(), digest: digest.clone(), progress: sender })
    }
}

impl ProgressPublisher {
    pub fn set_progress(&self, bytes: u64, is_complete: bool) {
        self.progress.send_replace(BlobProgress { bytes, is_complete });
    }
}

impl Drop for ProgressPublisher {
    fn drop(&mut self) {
        self.incoming_blobs.downloads.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.digest);
    }
}

impl Store {
    /// The blob, if it is being received and not complete yet.
    pub fn incoming_blob(&self, digest: &Digest) -> Option<IncomingBlob> {
        let downloads = self.inner.incoming_blobs.downloads.lock().unwrap_or_else(PoisonError::into_inner);
        let Download { path, progress } = downloads.get(digest)?;
        // Opening fails if the download has just finished and its file was moved. The caller then finds the blob in the
        // store.
        Some(IncomingBlob { file: File::open(path).ok()?, progress: progress.clone() })
    }

    /// Waits until the store begins to receive the blob.
    pub(super) async fn wait_for_incoming(&self, digest: &Digest) -> IncomingBlob {
        let mut added = self.inner.incoming_blobs.blob_added.subscribe();
        loop {
            added.borrow_and_update();
            if let Some(arriving) = self.incoming_blob(digest) {
                return arriving;
            }
            if added.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }
}

/// A blocking reader that follows a blob while it is being received. It reaches EOF only if the blob's digest
/// matches.
pub(super) struct IncomingBlobReader {
    blob: IncomingBlob,
    offset: u64,
    runtime: Handle,
}

impl IncomingBlobReader {
    /// Reads from the beginning. `runtime` is only used for waiting.
    pub fn new(arriving: IncomingBlob, runtime: Handle) -> Self {
        Self { blob: arriving, offset: 0, runtime }
    }

    /// Waits until the blob is complete and its digest has been checked.
    ///
    /// # Errors
    /// If the digest is wrong, or the transfer has failed.
    pub fn wait_complete(&mut self) -> io::Result<()> {
        self.wait_until(|progress| progress.is_complete).map(drop)
    }

    fn wait_until(&mut self, is_ready: impl FnMut(&BlobProgress) -> bool) -> io::Result<BlobProgress> {
        let progress = self.runtime.block_on(self.blob.progress.wait_for(is_ready));
        let broken = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the download was interrupted");
        progress.map(|progress| *progress).map_err(broken)
    }
}

impl Read for IncomingBlobReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let at = self.offset;
        let progress = self.wait_until(|progress| progress.is_complete || progress.bytes > at)?;
        let length = buffer.len().min(usize::try_from(progress.bytes - at).unwrap_or(usize::MAX));
        let read = self.blob.file.read_at(&mut buffer[..length], at)?;
        self.offset += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn an_arriving_blob_is_visible_until_it_is_complete_or_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let digest = Digest::compute(b"one two");
        assert!(store.incoming_blob(&digest).is_none());
        let mut ingest = store.begin_blob(100).unwrap();
        ingest.write_all(b"one ").unwrap();
        ingest.publish(&digest);
        // A second copy of the same blob is not visible, and its end does not affect the first.
        let mut other = store.begin_blob(100).unwrap();
        other.publish(&digest);
        drop(other);
        let IncomingBlob { mut file, progress } = store.incoming_blob(&digest).unwrap();
        assert_eq!(*progress.borrow(), BlobProgress { bytes: 4, is_complete: false });
        ingest.write_all(b"two").unwrap();
        assert_eq!(*progress.borrow(), BlobProgress { bytes: 7, is_complete: false });
        ingest.commit(Some(&digest)).unwrap();
        assert_eq!(*progress.borrow(), BlobProgress { bytes: 7, is_complete: true });
        assert!(store.incoming_blob(&digest).is_none() && store.open_blob(&digest).is_ok());
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "one two");
    }

    #[test]
    fn a_transfer_that_restarts_or_has_a_wrong_digest_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let digest = Digest::compute(b"right");
        let mut ingest = store.begin_blob(100).unwrap();
        ingest.publish(&digest);
        ingest.write_all(b"wr").unwrap();
        let first = store.incoming_blob(&digest).unwrap().progress;
        ingest.restart().unwrap();
        assert!(first.has_changed().is_err() && !first.borrow().is_complete);
        ingest.publish(&digest);
        ingest.write_all(b"wrong").unwrap();
        let second = store.incoming_blob(&digest).unwrap().progress;
        ingest.commit(Some(&digest)).unwrap_err();
        assert!(second.has_changed().is_err() && !second.borrow().is_complete);
        assert!(store.incoming_blob(&digest).is_none());
    }

    #[tokio::test]
    async fn a_reader_reaches_the_end_of_correct_blobs_only() {
        for (last, right) in [(&b"right"[..], true), (&b"wrong"[..], false)] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::open(dir.path()).unwrap();
            let digest = Digest::compute(b"all right");
            let wait_for_incoming = store.wait_for_incoming(&digest);
            let mut ingest = store.begin_blob(100).unwrap();
            ingest.write_all(b"all ").unwrap();
            ingest.publish(&digest);
            let mut follower = IncomingBlobReader::new(wait_for_incoming.await, Handle::current());
            let reading = tokio::task::spawn_blocking(move || {
                let mut text = String::new();
                follower.read_to_string(&mut text)?;
                follower.wait_complete().map(|()| text)
            });
            ingest.write_all(last).unwrap();
            assert_eq!(ingest.commit(Some(&digest)).is_ok(), right);
            match reading.await.unwrap() {
                Ok(text) => assert!(right && text == "all right", "{text}"),
                Err(error) => assert!(!right && error.kind() == io::ErrorKind::BrokenPipe, "{error}"),
            }
        }
    }
}
