//! The layout of a log segment (header, frames and records), and the code that reads it.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use super::super::medium::SegmentFile;
use super::super::seal::{FileKey, MasterKey, SALT_BYTES};
use super::super::{FORMAT, Identity};
use crate::OpenError;
use crate::format::{EntryField, EntryPb, LogIdPb, VotePb};

const MAGIC: &[u8; 8] = b"RSWRWAL\n";
pub(super) const HEADER_BYTES: usize = 64;
pub(super) const FRAME_MAGIC: [u8; 4] = [0xd7, b'r', b'e', b'c'];
pub(super) const FRAME_HEADER_BYTES: usize = 20;

/// The content of a segment's first frame: all state from older segments except their entries.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct State {
    #[prost(message, optional, tag = "1")]
    pub(super) vote: Option<VotePb>,
    #[prost(message, optional, tag = "2")]
    pub(super) committed: Option<LogIdPb>,
    #[prost(message, optional, tag = "3")]
    pub(super) purged: Option<LogIdPb>,
    #[prost(message, optional, tag = "4")]
    pub(super) last: Option<LogIdPb>,
    #[prost(uint64, tag = "5")]
    pub(super) next: u64,
    /// The cluster epoch. Logs that predate epochs store 0, which means the first epoch.
    #[prost(uint64, tag = "6")]
    pub(super) epoch: u64,
}

/// The start of a new cluster epoch: a single record, so that it is atomic.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct ForcedEpoch {
    #[prost(uint64, tag = "1")]
    pub(super) epoch: u64,
    #[prost(message, required, tag = "2")]
    pub(super) vote: VotePb,
    /// The entry with the new membership.
    #[prost(message, required, tag = "3")]
    pub(super) entry: EntryPb,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct MaybeLogId {
    #[prost(message, optional, tag = "1")]
    pub(super) id: Option<LogIdPb>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Kind {
    #[prost(message, tag = "1")]
    State(State),
    #[prost(message, tag = "2")]
    Entry(EntryPb),
    #[prost(message, tag = "3")]
    Vote(VotePb),
    #[prost(message, tag = "4")]
    Committed(MaybeLogId),
    #[prost(message, tag = "5")]
    Truncate(MaybeLogId),
    #[prost(message, tag = "6")]
    Purge(LogIdPb),
    #[prost(bool, tag = "7")]
    Closed(bool),
    #[prost(message, tag = "8")]
    Forced(ForcedEpoch),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub(super) kind: Option<Kind>,
}

/// The content of a frame.
pub(super) trait Body {
    /// Returns the encoded length of the frame's body, in bytes.
    fn size(&self) -> usize;
    /// Appends the encoded body to `out`.
    fn put(&self, out: &mut Vec<u8>);
}

impl Body for Record {
    fn size(&self) -> usize {
        self.encoded_len()
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("encoding into a Vec cannot fail");
    }
}

const ENTRY_TAG: u32 = 2;

/// Encodes a log entry exactly like a [`Record`] of [`Kind::Entry`].
impl Body for EntryField<'_> {
    fn size(&self) -> usize {
        self.encoded_len(ENTRY_TAG)
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(ENTRY_TAG, out);
    }
}

pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) file: SegmentFile,
    pub(super) key: FileKey,
    /// The position of the next frame.
    pub(super) end_offset: u64,
    pub(super) durable_offset: u64,
    pub(super) frames: u32,
    /// The highest index written to this segment; `None` if it contains no entries.
    pub(super) max_index: Option<u64>,
}

impl Segment {
    pub(super) fn seal(&mut self, record: &impl Body, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + FRAME_HEADER_BYTES, 0);
        record.put(out);
        let mut aad = [0; 8];
        aad[..4].copy_from_slice(&self.frames.to_le_bytes());
        aad[4..].copy_from_slice(&(self.durable_offset as u32).to_le_bytes());
        self.key.seal(self.frames.into(), &aad, out, start + FRAME_HEADER_BYTES);
        let body = (out.len() - start - FRAME_HEADER_BYTES) as u32;
        let frame = &mut out[start..];
        frame[..4].copy_from_slice(&FRAME_MAGIC);
        frame[4..8].copy_from_slice(&body.to_le_bytes());
        frame[8..16].copy_from_slice(&aad);
        let sum = checksum(frame);
        frame[16..20].copy_from_slice(&sum.to_le_bytes());
        self.frames += 1;
    }
}

/// Computes a frame's CRC-32C, which covers all bytes except the checksum field.
pub(super) fn checksum(frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&frame[..16]), &frame[FRAME_HEADER_BYTES..])
}

pub(super) struct Header {
    pub(super) identity: Identity,
    pub(super) number: u64,
    pub(super) salt: [u8; SALT_BYTES],
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[12..28].copy_from_slice(&self.identity.encode());
        bytes[28..36].copy_from_slice(&self.number.to_le_bytes());
        bytes[36..52].copy_from_slice(&self.salt);
        let sum = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    pub(super) fn decode(
        bytes: &[u8],
        path: &Path,
        number: u64,
        identity: Identity,
    ) -> Result<Self, OpenError> {
        let damaged = |reason| OpenError::damaged(path, 0, reason);
        let bytes: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(damaged("truncated header"))?;
        if &bytes[..8] != MAGIC || bytes[60..] != crc32c::crc32c(&bytes[..60]).to_le_bytes() {
            return Err(damaged("header checksum mismatch"));
        }
        let format = u32::from_le_bytes(bytes[8..12].try_into().expect("four bytes"));
        if format != FORMAT {
            return Err(OpenError::Format { file: path.to_owned(), found: format, known: FORMAT });
        }
        identity.check(&bytes[12..28], path)?;
        if bytes[28..36] != number.to_le_bytes() {
            return Err(damaged("the segment number does not match the file name"));
        }
        let mut salt = [0; SALT_BYTES];
        salt.copy_from_slice(&bytes[36..52]);
        Ok(Self { identity, number, salt })
    }

    pub(super) fn key(&self, master: &MasterKey) -> FileKey {
        let mut purpose = b"rswarm raft segment".to_vec();
        purpose.extend_from_slice(&self.identity.encode());
        purpose.extend_from_slice(&self.number.to_le_bytes());
        master.derive(&self.salt, &purpose)
    }
}

pub(super) fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.wal"))
}

/// The numbers of the segments in `dir`, oldest first.
pub(crate) fn segment_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for file in std::fs::read_dir(dir)? {
        let name = file?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".wal"));
        if let Some(number) = number.and_then(|hex| u64::from_str_radix(hex, 16).ok()) {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Passes the records of a segment to `visit`, and returns the end of the last readable frame.
pub(super) fn read_frames(
    bytes: &mut [u8],
    key: &FileKey,
    path: &Path,
    newest: bool,
    mut visit: impl FnMut(usize, Record) -> Result<(), OpenError>,
) -> Result<usize, OpenError> {
    let mut offset = HEADER_BYTES;
    let mut number = 0;
    while let Some(frame) = Frame::parse_at(bytes, offset).filter(|frame| frame.number == number) {
        let mut aad = [0; 8];
        aad[..4].copy_from_slice(&frame.number.to_le_bytes());
        aad[4..].copy_from_slice(&frame.durable.to_le_bytes());
        let body = &mut bytes[offset + FRAME_HEADER_BYTES..frame.end];
        let record = key.open(number.into(), &aad, body).ok_or(OpenError::damaged(
            path,
            offset as u64,
            "a record was not sealed with this key",
        ))?;
        // Copy the record into `Bytes` once, so that the decoded fields can share that buffer.
        let record = Record::decode(Bytes::copy_from_slice(record))
            .map_err(|_| OpenError::damaged(path, offset as u64, "a record cannot be decoded"))?;
        visit(offset, record)?;
        offset = frame.end;
        number += 1;
    }
    if number == 0 {
        return Err(OpenError::damaged(path, offset as u64, "the segment's first record is unreadable"));
    }
    let rest = &bytes[offset..];
    if rest.iter().all(|byte| *byte == 0) {
        return Ok(offset);
    }
    if !newest || was_durable(bytes, offset) {
        return Err(OpenError::damaged(path, offset as u64, "a record that was once durable is unreadable"));
    }
    tracing::warn!(file = %path.display(), offset, "truncated a torn record left by a crash");
    Ok(offset)
}

/// Whether a readable frame after `offset` records that the data at `offset` was durable.
pub(super) fn was_durable(bytes: &[u8], offset: usize) -> bool {
    (offset..bytes.len().saturating_sub(FRAME_HEADER_BYTES))
        .filter(|at| bytes[*at..].starts_with(&FRAME_MAGIC))
        .filter_map(|at| Frame::parse_at(bytes, at))
        .any(|frame| frame.durable as usize > offset)
}

pub(super) struct Frame {
    pub(super) number: u32,
    pub(super) durable: u32,
    pub(super) end: usize,
}

impl Frame {
    /// The frame at `offset`, if it is complete.
    pub(super) fn parse_at(bytes: &[u8], offset: usize) -> Option<Self> {
        let head: &[u8; FRAME_HEADER_BYTES] = bytes.get(offset..)?.first_chunk()?;
        let read_u32 = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
        let end = (offset + FRAME_HEADER_BYTES).checked_add(read_u32(4) as usize)?;
        let frame = bytes.get(offset..end)?;
        let is_intact = head[..4] == FRAME_MAGIC && read_u32(16) == checksum(frame);
        is_intact.then(|| Self { number: read_u32(8), durable: read_u32(12), end })
    }
}
