//! Re-encrypts the WAL segments of a closed log with a new key.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use super::super::Dir;
use super::super::seal::{MasterKey, staged_path};
use super::recover::recover;
use super::segment::{FRAME_HEADER_BYTES, Frame, HEADER_BYTES, Header, checksum, segment_path};
use crate::OpenError;

/// Stages a copy of each segment, re-encrypted with the key `next`. Every frame keeps its offset, because later frames
/// refer to offsets.
pub(crate) fn stage_rekeyed(dir: &Dir, next: &MasterKey) -> Result<(), OpenError> {
    // Recovery verifies all frames, and truncates a torn write.
    let (_, segments) = recover(&dir.path, dir.identity, &dir.key)?;
    for segment in segments {
        let path = segment_path(&dir.path, segment.number);
        let mut bytes = std::fs::read(&path).map_err(|error| OpenError::io(&path, error))?;
        let header = Header::decode(&bytes, &path, segment.number, dir.identity)?;
        let old = header.key(&dir.key);
        let new = header.key(next);
        let mut out = bytes[..HEADER_BYTES].to_vec();
        while let Some(frame) = Frame::parse_at(&bytes, out.len()) {
            let start = out.len();
            let number = frame.number.into();
            let (head, body) = bytes[start..frame.end].split_at_mut(FRAME_HEADER_BYTES);
            let damaged = || OpenError::damaged(&path, start as u64, "a record was not sealed with this key");
            out.extend_from_slice(head);
            out.extend_from_slice(old.open(number, &head[8..16], body).ok_or_else(damaged)?);
            new.seal(number, &head[8..16], &mut out, start + FRAME_HEADER_BYTES);
            let sum = checksum(&out[start..]);
            out[start + 16..start + FRAME_HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
        }
        let staged = staged_path(&path);
        let file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&staged);
        file.and_then(|mut file| file.write_all(&out).and_then(|()| file.sync_all()))
            .map_err(|error| OpenError::io(&staged, error))?;
    }
    Ok(())
}
