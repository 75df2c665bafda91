//! Delivers the data (payloads) of secrets, configs and registry credentials to nodes that are new enough to support
//! them. A session sends each payload before the assignment that references it.

use bytes::Bytes;
use rswarm_control::ids::NodeId;
use rswarm_control::level;
use rswarm_control::model::Payload;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::to_node::What as Down;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum chunk size, in bytes. On a slow link, a heartbeat reply waits behind a few chunks.
const CHUNK_BYTES: usize = 64 << 10;
/// How often a session's queue is polled while a large chunk is in it.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the secret and config payloads that must be sent to `node` before this assignment message.
pub fn required_payloads(message: &Down, state: &State, node: NodeId) -> Vec<Arc<Payload>> {
    let ids = match message {
        Down::Assignment(assignment) => &assignment.payloads,
        Down::Difference(difference) => &difference.payloads,
        _ => return Vec::new(),
    };
    if state
        .node(node)
        .is_none_or(|node| level::reported_by_node(&node.description) < level::SECRETS_AND_CONFIGS)
    {
        return Vec::new();
    }
    // Skip payloads that no longer exist: the tasks that used them have stopped.
    ids.iter().filter_map(|id| state.payload(id.parse().ok()?).cloned()).collect()
}

/// Returns the number of chunks in which a payload is sent.
pub fn count(payload: &Payload) -> usize {
    payload.bytes.0.len().div_ceil(CHUNK_BYTES).max(1)
}

/// The message for one chunk of a payload, by its index.
pub fn encode_chunk(payload: &Payload, index: usize) -> pb::PayloadChunk {
    let bytes = payload.bytes.0.chunks(CHUNK_BYTES).nth(index).unwrap_or_default();
    pb::PayloadChunk {
        payload: payload.id.to_string(),
        bytes: Bytes::copy_from_slice(bytes),
        continued: index > 0,
        more: index + 1 < count(payload),
    }
}

/// Whether other messages should wait until this chunk has been sent.
pub fn is_large(chunk: &pb::PayloadChunk) -> bool {
    chunk.bytes.len() == CHUNK_BYTES
}

/// Waits until a session's connection has taken all messages from its queue.
pub async fn wait_until_drained<T>(queue: &mpsc::Sender<T>) {
    while queue.capacity() < queue.max_capacity() && !queue.is_closed() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use rswarm_control::Timestamp;
    use rswarm_control::ids::PayloadId;
    use rswarm_control::model::RedactedBytes;

    #[test]
    fn chunks_reassemble_into_the_payload() {
        for length in [1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let whole: Vec<u8> = (0..length).map(|index| index as u8).collect();
            let bytes = RedactedBytes(whole.as_slice().into());
            let payload = Payload {
                id: PayloadId(7),
                number: 7,
                added_at: Timestamp(1),
                bytes,
                uploader: String::new(),
            };
            let all: Vec<pb::PayloadChunk> =
                (0..count(&payload)).map(|index| encode_chunk(&payload, index)).collect();
            assert_eq!(all.iter().flat_map(|chunk| chunk.bytes.to_vec()).collect::<Vec<u8>>(), whole);
            let first: Vec<usize> = (0..all.len()).filter(|index| !all[*index].continued).collect();
            let last: Vec<usize> = (0..all.len()).filter(|index| !all[*index].more).collect();
            assert_eq!((first, last), (vec![0], vec![all.len() - 1]), "{length}");
        }
    }

    #[tokio::test]
    async fn a_queue_counts_as_drained_when_empty_or_closed() {
        let (sender, mut receiver) = mpsc::channel(3);
        wait_until_drained(&sender).await;
        sender.send(1).await.unwrap();
        assert!(wait_until_drained(&sender).now_or_never().is_none());
        receiver.recv().await.unwrap();
        wait_until_drained(&sender).await;
        sender.send(2).await.unwrap();
        drop(receiver);
        wait_until_drained(&sender).await;
    }
}
