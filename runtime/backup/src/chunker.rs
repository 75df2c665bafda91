//! Splits files into blobs with FastCDC. The chunks are a fifth of the size of restic's, because databases change
//! in many small places.

use crate::encoding::Id;
use crate::error::Result;
use crate::pack::BlobKind;
use crate::upload::Uploader;
use fastcdc::v2020::{FastCDC, Normalization};
use std::{iter, mem};

// These bounds yield chunks of about 256 KiB on average. Changing them makes the next backup upload everything again.
const CHUNK_BYTES_MIN: usize = 64 << 10;
const CHUNK_BYTES_NORMAL: usize = 192 << 10;
const CHUNK_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES: usize = 4 << 20;
/// Holes in sparse files are stored as repeated blobs of zeros, in two sizes. `restic restore --sparse` recognizes
/// sparse files by the short blob.
const SHORT_HOLE_BYTES: u64 = 512 << 10;
pub const LONG_HOLE_BYTES: u64 = 8 << 20;

pub struct Chunker {
    /// The FastCDC seed. It is secret, so that chunk sizes do not identify known files.
    seed: u64,
    buffer: Vec<u8>,
    content: Vec<Id>,
    /// The IDs of the short and the long all-zero blob that represent holes in sparse files, once they are stored.
    holes: Option<(Id, Id)>,
}

impl Chunker {
    pub fn new(seed: u64) -> Self {
        Self { seed, buffer: Vec::new(), content: Vec::new(), holes: None }
    }

    pub fn write(&mut self, uploader: &mut Uploader, bytes: &[u8]) -> Result<()> {
        for part in bytes.chunks(CHUNK_BYTES_MAX) {
            self.buffer.extend_from_slice(part);
            if self.buffer.len() >= BUFFER_BYTES {
                self.store_chunks(uploader, CHUNK_BYTES_MAX)?;
            }
        }
        Ok(())
    }

    pub fn write_hole(&mut self, uploader: &mut Uploader, length: u64) -> Result<()> {
        if let Some(remaining_bytes) = length.checked_sub(SHORT_HOLE_BYTES) {
            self.store_chunks(uploader, 0)?;
            let mut add_zeros = |length| uploader.add(BlobKind::Data, &vec![0; length as usize]);
            let (short, long) = match self.holes {
                Some(holes) => holes,
                None => *self.holes.insert((add_zeros(SHORT_HOLE_BYTES)?, add_zeros(LONG_HOLE_BYTES)?)),
            };
            self.content.extend(iter::repeat_n(
                short,
                1 + (remaining_bytes % LONG_HOLE_BYTES / SHORT_HOLE_BYTES) as usize,
            ));
            self.content.extend(iter::repeat_n(long, (remaining_bytes / LONG_HOLE_BYTES) as usize));
        }
        self.write(uploader, &vec![0; (length % SHORT_HOLE_BYTES) as usize])
    }

    /// Completes the current file, and returns its blobs.
    pub fn finish(&mut self, uploader: &mut Uploader) -> Result<Vec<Id>> {
        self.store_chunks(uploader, 0)?;
        Ok(mem::take(&mut self.content))
    }

    /// Stores chunks until at most `remaining` bytes are buffered.
    fn store_chunks(&mut self, uploader: &mut Uploader, remaining: usize) -> Result<()> {
        let chunks = FastCDC::with_level_and_seed(
            &self.buffer,
            CHUNK_BYTES_MIN,
            CHUNK_BYTES_NORMAL,
            CHUNK_BYTES_MAX,
            Normalization::Level2,
            self.seed,
        );
        let mut start = 0;
        while self.buffer.len() - start > remaining {
            let (_, end) = chunks.cut(start, self.buffer.len() - start);
            self.content.push(uploader.add(BlobKind::Data, &self.buffer[start..end])?);
            start = end;
        }
        self.buffer.drain(..start);
        Ok(())
    }
}
