//! Collects blobs into packs, uploads the packs in the background, and indexes them once they are stored.

use crate::encoding::Id;
use crate::error::{Error, Result};
use crate::index::IndexFile;
use crate::pack::{BlobKey, BlobKind, PACK_BYTES, Pack, PackBuilder};
use crate::storage::{FILE_BYTES_MAX, FileKind};
use crate::store::{COMPRESSION_LEVEL, Store};
use std::collections::{HashSet, VecDeque};
use std::num::NonZeroU32;
use std::panic::resume_unwind;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, mem};
use zstd::bulk::Compressor;

const UPLOADS_MAX: usize = 3;
/// How often an index file is saved during a backup. If the backup is interrupted, the next one reuses the indexed
/// packs.
const INDEX_INTERVAL: Duration = Duration::from_secs(60);

pub struct Uploader {
    store: Store,
    existing: HashSet<BlobKey>,
    compressor: Compressor<'static>,
    /// One pack builder per blob kind, because a pack holds only one kind of blob.
    builders: [PackBuilder; 2],
    uploads: VecDeque<JoinHandle<Result<Pack>>>,
    unindexed: IndexFile,
    indexed_at: Instant,
    uploaded_bytes: u64,
}

impl Uploader {
    pub fn new(store: &Store, existing: HashSet<BlobKey>) -> Result<Self> {
        Ok(Self {
            store: store.clone(),
            existing,
            compressor: Compressor::new(COMPRESSION_LEVEL)?,
            builders: Default::default(),
            uploads: VecDeque::new(),
            unindexed: IndexFile::default(),
            indexed_at: Instant::now(),
            uploaded_bytes: 0,
        })
    }

    /// Stores a blob, unless the repository has it.
    pub fn add(&mut self, kind: BlobKind, plaintext: &[u8]) -> Result<Id> {
        let id = Id::of(plaintext);
        if self.existing.insert((kind, id)) {
            let compressed = self.compressor.compress(plaintext)?;
            // Always compress trees, because `restic prune` rewrites packs that contain uncompressed ones.
            let is_compressed = kind == BlobKind::Tree || compressed.len() < plaintext.len();
            let length = NonZeroU32::new(plaintext.len() as u32).filter(|_| is_compressed);
            let ciphertext =
                self.store.key.encrypt(if length.is_some() { &compressed } else { plaintext })?;
            self.add_encrypted((kind, id), &ciphertext, length)?;
        }
        Ok(id)
    }

    pub fn add_encrypted(
        &mut self,
        key: BlobKey,
        ciphertext: &[u8],
        uncompressed_length: Option<NonZeroU32>,
    ) -> Result<()> {
        if ciphertext.len() as u64 > FILE_BYTES_MAX - 2 * PACK_BYTES {
            return Err(io::Error::other("a directory is too large; split it into subdirectories").into());
        }
        let builder = &mut self.builders[key.0 as usize];
        builder.add(key, ciphertext, uncompressed_length);
        if builder.is_full() { self.start_upload(key.0) } else { Ok(()) }
    }

    /// Waits until all blobs are stored and indexed, and returns the number of bytes uploaded.
    pub fn finish(&mut self) -> Result<u64> {
        self.start_upload(BlobKind::Data)?;
        self.start_upload(BlobKind::Tree)?;
        self.wait_for_uploads(0)?;
        self.save_index()?;
        Ok(self.uploaded_bytes)
    }

    fn start_upload(&mut self, kind: BlobKind) -> Result<()> {
        let builder = mem::take(&mut self.builders[kind as usize]);
        if builder.is_empty() {
            return Ok(());
        }
        self.wait_for_uploads(UPLOADS_MAX - 1)?;
        let store = self.store.clone();
        self.uploads.push_back(thread::Builder::new().name("backup-upload".to_owned()).spawn(move || {
            let (pack, bytes) = builder.finish(&store.key)?;
            store.storage.write(&FileKind::Pack.path(pack.id), bytes.into())?;
            Ok::<_, Error>(pack)
        })?);
        Ok(())
    }

    fn wait_for_uploads(&mut self, remaining: usize) -> Result<()> {
        while self.uploads.len() > remaining
            && let Some(upload) = self.uploads.pop_front()
        {
            let pack = upload.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            self.uploaded_bytes += pack.size();
            self.unindexed.packs.push(pack);
            if self.unindexed.is_full() || self.indexed_at.elapsed() >= INDEX_INTERVAL {
                self.save_index()?;
            }
        }
        Ok(())
    }

    fn save_index(&mut self) -> Result<()> {
        // Clear the list first, so that `drop` does not remove these packs: even a failed write may have stored their
        // index file.
        let file = mem::take(&mut self.unindexed);
        if !file.packs.is_empty() {
            self.uploaded_bytes += self.store.save(FileKind::Index, &file)?.1;
        }
        self.indexed_at = Instant::now();
        Ok(())
    }
}

impl Drop for Uploader {
    /// Removes the packs that were uploaded but never indexed, so that a full destination has space for a lock file
    /// again.
    fn drop(&mut self) {
        self.unindexed.packs.extend(self.uploads.drain(..).filter_map(|upload| upload.join().ok()?.ok()));
        let _ = self.unindexed.packs.iter().try_for_each(|pack| self.store.remove(FileKind::Pack, pack.id));
    }
}
