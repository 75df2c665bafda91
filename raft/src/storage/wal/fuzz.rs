//! Fuzzing support: builds segments from arbitrary bytes, and checks the invariants of recovery.

use prost::Message;

use super::*;
use crate::{ClusterTag, RaftId};

const IDENTITY: Identity = Identity { cluster: ClusterTag(7), id: RaftId(1) };
/// A sentinel length that starts the next segment.
const NEXT: u16 = u16::MAX;

/// Writes the bytes as the only segment.
pub(crate) fn write_raw_segment(dir: &Path, bytes: &[u8]) {
    std::fs::write(segment_path(dir, 1), bytes).expect("the fuzzing directory should be writable");
}

/// Seals the records in the bytes as the writer would.
pub(crate) fn sealed(dir: &Path, mut bytes: &[u8]) {
    let mut number = 1;
    let (mut segment, mut content) = begin(dir, number);
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let length = u16::from_le_bytes(*length);
        if length == NEXT {
            finish(dir, number, &content);
            number += 1;
            (segment, content) = begin(dir, number);
            bytes = rest;
            continue;
        }
        let (record, tail) = rest.split_at(rest.len().min(length.into()));
        if let Ok(record) = Record::decode(record) {
            segment.durable_offset = content.len() as u64;
            segment.seal(&record, &mut content);
        }
        bytes = tail;
    }
    finish(dir, number, &content);
}

fn begin(dir: &Path, number: u64) -> (Segment, Vec<u8>) {
    let header = Header { identity: IDENTITY, number, salt: [1; 16] };
    let file =
        std::fs::File::create(segment_path(dir, number)).expect("the fuzzing directory should be writable");
    let segment = Segment {
        number,
        file: SegmentFile::new(file, &StorageBackend::default()),
        key: header.key(&MasterKey::FUZZ),
        end_offset: 0,
        durable_offset: 0,
        frames: 0,
        max_index: None,
    };
    (segment, header.encode().to_vec())
}

fn finish(dir: &Path, number: u64, content: &[u8]) {
    std::fs::write(segment_path(dir, number), content).expect("the fuzzing directory should be writable");
}

/// Recovers the log twice, and checks that the second recovery truncates nothing and gives the same result.
pub(crate) fn recover_twice(dir: &Path) {
    let Ok((first, _)) = recover(dir, IDENTITY, &MasterKey::FUZZ) else { return };
    let indexes = || first.entries.iter().map(|entry| entry.log_id.index);
    assert!(indexes().zip(indexes().skip(1)).all(|(one, next)| one.checked_add(1) == Some(next)), "a hole");
    if let Some(last) = first.entries.back() {
        assert_eq!(first.last, Some(last.log_id));
        assert_eq!(last.log_id.index.checked_add(1), Some(first.next));
    }
    let (second, _) = recover(dir, IDENTITY, &MasterKey::FUZZ).expect("it was just read");
    let describe = |log: &RecoveredLog| format!("{log:?}");
    assert_eq!(describe(&first), describe(&second));
}
