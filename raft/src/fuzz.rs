//! Fuzz targets, called by the fuzzer (`fuzz/`) and by the tests that replay its findings. No input may cause a panic,
//! and accepted input must give the same result a second time.

use std::path::Path;

use bytes::Bytes;
use prost::Message;

use crate::format::SnapshotMetaPb;
use crate::storage::snapshot::Snapshots;
use crate::storage::wal;
use crate::storage::{Dir, Identity};
use crate::types::SnapshotMeta;
use crate::wire::{self, ClusterIdentity, Envelope};
use crate::{ClusterEpoch, ClusterTag, RaftId};

/// Fuzzes the decoding of a frame from another manager, using the cluster and epoch that the frame names.
pub fn frame(bytes: &[u8]) {
    let frame = Bytes::copy_from_slice(bytes);
    let Ok(envelope) = Envelope::decode(frame.clone()) else { return };
    let identity = ClusterIdentity {
        cluster: ClusterTag(envelope.cluster),
        epoch: ClusterEpoch(envelope.epoch.max(ClusterEpoch::FIRST.0)),
    };
    let local_id = RaftId(envelope.to);
    let Ok((from, body)) = wire::open(identity, local_id, frame) else { return };
    let round_tripped =
        wire::open(identity, local_id, wire::encode_envelope(identity, from, local_id, body.clone()));
    assert_eq!(round_tripped, Ok((from, body.clone())), "the frame does not round-trip");
    wire::convert_to_openraft(body);
}

/// Fuzzes log recovery in `dir`, which is empty before and after. The first byte decides whether the rest is a raw
/// segment, or records that are sealed here as the writer would: each has its length in two bytes, then a message. A
/// length of 0xffff begins the next segment.
pub fn log(dir: &Path, bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else { return };
    match first % 2 {
        0 => wal::fuzz::write_raw_segment(dir, rest),
        _ => wal::fuzz::sealed(dir, rest),
    }
    wal::fuzz::recover_twice(dir);
    clear(dir);
}

/// Fuzzes the snapshot reader in `dir`, which is empty before and after. The bytes are also decoded as snapshot
/// metadata.
pub fn snapshot(dir: &Path, bytes: &[u8]) {
    if let Ok(Ok(meta)) = SnapshotMetaPb::decode(bytes).map(SnapshotMeta::try_from) {
        let round_tripped = SnapshotMeta::try_from(SnapshotMetaPb::from(&meta));
        assert_eq!(round_tripped.ok(), Some(meta), "the snapshot metadata does not round-trip");
    }
    let identity = Identity { cluster: ClusterTag(7), id: RaftId(1) };
    let path = dir.join("0000000000000001-0000000000000001.snapshot");
    std::fs::write(path, bytes).expect("the fuzzing directory should be writable");
    if let Ok(opened) = Dir::open(dir, identity, None) {
        drop(Snapshots::open(opened.into()));
    }
    clear(dir);
}

fn clear(dir: &Path) {
    for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        drop(std::fs::remove_file(file.path()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `each` on every file of a target's corpus.
    fn replay(target: &str, each: impl Fn(&Path, &[u8])) {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos-tests/fuzz/corpus").join(target);
        let dir = tempfile::tempdir().unwrap();
        let mut count = 0;
        for file in std::fs::read_dir(&corpus).unwrap() {
            let path = file.unwrap().path();
            println!("{}", path.display());
            each(dir.path(), &std::fs::read(path).unwrap());
            count += 1;
        }
        assert!(count >= 5, "{} is nearly empty", corpus.display());
    }

    #[test]
    fn frame_fuzz_corpus_passes() {
        replay("raft_frame", |_, bytes| frame(bytes));
    }

    #[test]
    fn log_fuzz_corpus_passes() {
        replay("raft_log", log);
    }

    #[test]
    fn snapshot_fuzz_corpus_passes() {
        replay("raft_snapshot", snapshot);
    }
}
