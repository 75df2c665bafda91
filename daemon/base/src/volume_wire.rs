//! Encodes and decodes directory tree changes and file lists as protobuf messages.

use bytes::{Buf as _, BufMut as _};
use pb::file_change::{Attribute, Data, Hole, What};
use pb::pull_request::KnownFile as WireFile;
use rswarm_containers::volume::sync::{Change, Entry, KnownFile};
use rswarm_proto::v1 as pb;

/// A batch is sent once it reaches this size, in bytes.
pub const BATCH_BYTES: usize = 256 << 10;
/// The size of a block record: an index and a hash.
const BLOCK_RECORD_BYTES: usize = 24;

/// The message for a change to a tree.
pub fn encode(change: Change) -> pb::FileChange {
    let payload = match change {
        Change::Entry(Entry {
            path,
            mode,
            uid,
            gid,
            mtime,
            size,
            device,
            target,
            is_link,
            has_links: _,
            xattrs: attributes,
        }) => {
            let attributes = attributes
                .into_iter()
                .map(|(name, value)| Attribute { name: name.into(), value: value.into() });
            let path = path.into();
            let target = target.into();
            let attributes = attributes.collect();
            let (mtime_seconds, mtime_nanos) = mtime;
            What::Entry(pb::file_change::Entry {
                path,
                mode,
                uid,
                gid,
                mtime_seconds,
                mtime_nanos,
                size,
                device,
                target,
                is_link,
                attributes,
            })
        }
        Change::Data { offset, bytes } => What::Data(Data { offset, bytes }),
        Change::Hole { offset, length } => What::Hole(Hole { offset, length }),
        Change::Remove(path) => What::Remove(path.into()),
    };
    pb::FileChange { what: Some(payload) }
}

/// The change that a message describes.
pub fn decode(change: pb::FileChange) -> std::io::Result<Change> {
    Ok(
        match change
            .what
            .ok_or_else(|| std::io::Error::other("the source node sent an unknown type of change"))?
        {
            What::Entry(entry) => Change::Entry(Entry {
                path: entry.path.to_vec(),
                mode: entry.mode,
                uid: entry.uid,
                gid: entry.gid,
                mtime: (entry.mtime_seconds, entry.mtime_nanos),
                size: entry.size,
                device: entry.device,
                target: entry.target.to_vec(),
                is_link: entry.is_link,
                has_links: false,
                xattrs: entry
                    .attributes
                    .into_iter()
                    .map(|it| (it.name.to_vec(), it.value.to_vec()))
                    .collect(),
            }),
            What::Data(Data { offset, bytes }) => Change::Data { offset, bytes },
            What::Hole(Hole { offset, length }) => Change::Hole { offset, length },
            What::Remove(path) => Change::Remove(path.to_vec()),
        },
    )
}

/// Encodes a file's path and block hashes, split into parts that each fit into one message.
pub fn encode_file(path: &[u8], file: KnownFile) -> Vec<WireFile> {
    let part = |blocks: &[(u64, u128)]| {
        let mut bytes = Vec::with_capacity(blocks.len() * BLOCK_RECORD_BYTES);
        for (index, hash) in blocks {
            bytes.put_u64_le(*index);
            bytes.put_u128_le(*hash);
        }
        WireFile { path: path.to_vec().into(), is_link: file.is_link, blocks: bytes.into() }
    };
    let blocks: Vec<(u64, u128)> = file.block_hashes.iter().map(|(index, hash)| (*index, *hash)).collect();
    if blocks.is_empty() {
        vec![part(&[])]
    } else {
        blocks.chunks(BATCH_BYTES / BLOCK_RECORD_BYTES).map(part).collect()
    }
}

/// The path of a file that the receiver has, and the hashes of those blocks that this message lists.
pub fn decode_file(file: &WireFile) -> (Vec<u8>, KnownFile) {
    let blocks =
        file.blocks.chunks_exact(BLOCK_RECORD_BYTES).map(|mut it| (it.get_u64_le(), it.get_u128_le()));
    (file.path.to_vec(), KnownFile { is_link: file.is_link, block_hashes: blocks.collect() })
}
