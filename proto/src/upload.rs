//! Packs the blobs of an upload into messages.

use crate::v1 as pb;
use pb::upload_batch::Chunk;
use std::io::{self, Read};

/// The size in bytes at which a batch is sent.
const BATCH_BYTES: usize = 256 << 10;

/// Batches small blobs into one message, and splits large blobs across messages.
pub struct Batcher<S> {
    send: S,
    chunks: Vec<Chunk>,
    bytes: usize,
}

impl<S: FnMut(pb::UploadBatch) -> bool> Batcher<S> {
    /// Creates a batcher that passes each batch to `send`, which returns `false` if the receiver is gone.
    pub fn new(send: S) -> Self {
        Self { send, chunks: Vec::new(), bytes: 0 }
    }

    /// Adds a whole blob.
    pub fn add(&mut self, digest: &str, mut blob: impl Read) -> io::Result<()> {
        loop {
            let mut data = Vec::new();
            let is_last = blob.by_ref().take(BATCH_BYTES as u64).read_to_end(&mut data)? < BATCH_BYTES;
            self.bytes += digest.len() + data.len();
            self.chunks.push(Chunk { digest: digest.to_owned(), data: data.into(), is_last });
            if self.bytes >= BATCH_BYTES {
                self.flush()?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    /// Sends the remaining chunks.
    pub fn flush(&mut self) -> io::Result<()> {
        self.bytes = 0;
        let is_sent = (self.send)(pb::UploadBatch { chunks: std::mem::take(&mut self.chunks) });
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}
