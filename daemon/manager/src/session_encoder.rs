//! Encodes session messages. Up to a thousand nodes get the same data, so large buffers are shared and sent without
//! copying. tonic's encoder would copy the data for each session, and keep a per-session buffer as large as the largest
//! message ever sent.

use super::dispatcher::{Dispatcher, Stream};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::dispatcher_server::{self, Dispatcher as _};
use rswarm_proto::v1::to_node::What;
use std::convert::Infallible;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// The gRPC method whose responses are encoded here.
const SESSION_METHOD: &str = "/rswarm.v1.Dispatcher/Session";
/// Field numbers: `ToNode.update` and `TableUpdate.parts`.
const UPDATE_FIELD: u32 = 7;
const PARTS_FIELD: u32 = 3;
/// Encoded parts of the endpoint directory that are smaller than this are copied, which is cheaper than sending them as
/// separate buffers.
const COPY_THRESHOLD_BYTES: usize = 1 << 10;
/// Consecutive small buffers are joined into one frame up to this size, because each frame costs a system call and a
/// slot in the connection's send queue, which never shrinks.
const JOINED_BYTES_MAX: usize = 48 << 10;
/// The initial buffer of each session for messages from its node, in bytes. Most of these are heartbeats; the
/// buffer grows for others.
const RECEIVE_BUFFER_BYTES: usize = 1 << 10;
/// The length of a message's prefix: whether it is compressed, and its size (gRPC over HTTP/2,
/// "Length-Prefixed-Message").
const PREFIX_LEN: usize = 5;

/// The gRPC service `Dispatcher`. It encodes `Session` responses itself, and passes all other methods to the generated
/// server.
pub fn service(dispatcher: Dispatcher) -> Service {
    let dispatcher = Arc::new(dispatcher);
    Service::new(dispatcher_server::NAME, move |call| {
        let dispatcher = dispatcher.clone();
        if call.path() != SESSION_METHOD {
            return dispatcher_server::dispatch(dispatcher, call);
        }
        let request = call.into_streaming_request(RECEIVE_BUFFER_BYTES);
        Box::pin(async move {
            match dispatcher.session(request).await {
                Ok(responses) => respond(responses.into_inner()),
                Err(status) => status.into_http(),
            }
        })
    })
}

fn respond(responses: Stream) -> http::Response<Body> {
    let mut response = http::Response::new(Body::new(StreamBody::new(encode_frames(responses))));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// The messages as HTTP frames, followed by the final status.
fn encode_frames(responses: Stream) -> impl futures_util::Stream<Item = Result<Frame<Bytes>, Infallible>> {
    responses
        .chain(stream::once(ready(Err(Status::ok("")))))
        .scan(false, |has_ended, reply| {
            let was_ended = std::mem::replace(has_ended, reply.is_err());
            ready((!was_ended).then_some(reply))
        })
        .flat_map(|reply| {
            let chunks = reply.as_ref().map(encode_chunks).unwrap_or_default();
            let trailers = reply.err().map(|status| Frame::trailers(status_trailers(&status)));
            stream::iter(join_small_chunks(chunks).map(Frame::data).chain(trailers).map(Ok))
        })
}

/// Joins consecutive small buffers into larger ones. It does so lazily, so that a slow node's session does not hold a
/// copy of a whole message.
fn join_small_chunks(chunks: Vec<Bytes>) -> impl Iterator<Item = Bytes> {
    let mut chunks = chunks.into_iter();
    std::iter::from_fn(move || {
        let mut length = 0;
        let fits = |chunk: &&Bytes| {
            length += chunk.len();
            length <= JOINED_BYTES_MAX
        };
        let count = chunks.as_slice().iter().take_while(fits).count();
        if count < 2 {
            return chunks.next();
        }
        let joined = chunks.as_slice()[..count].concat();
        chunks.nth(count - 1);
        Some(joined.into())
    })
}

fn status_trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        // The status message is not a valid header value; 13 is the gRPC code `INTERNAL`.
        trailers.insert("grpc-status", HeaderValue::from_static("13"));
    }
    trailers
}

/// Encodes a message with its gRPC length prefix as a list of buffers, sharing large table parts instead of copying
/// them.
fn encode_chunks(message: &pb::ToNode) -> Vec<Bytes> {
    let Some(What::Update(update)) = &message.what else {
        let mut buffer = length_prefix(message.encoded_len());
        // The buffer grows as needed, so this cannot fail.
        let _ = message.encode(&mut buffer);
        return vec![buffer.freeze()];
    };
    let pb::TableUpdate { follows, generation, ref left, ref parts } = *update;
    let without_parts = pb::TableUpdate { follows, generation, left: left.clone(), parts: vec![] };
    let parts_len = parts.iter().map(|part| field_len(PARTS_FIELD, part.len())).sum::<usize>();
    let update_len = without_parts.encoded_len() + parts_len;

    let mut copied = length_prefix(field_len(UPDATE_FIELD, update_len));
    begin_field(UPDATE_FIELD, update_len, &mut copied);
    let _ = without_parts.encode(&mut copied);
    let mut chunks = Vec::new();
    for part in parts {
        begin_field(PARTS_FIELD, part.len(), &mut copied);
        if part.len() < COPY_THRESHOLD_BYTES {
            copied.put_slice(part);
        } else {
            chunks.push(copied.split().freeze());
            chunks.push(part.clone());
        }
    }
    if !copied.is_empty() {
        chunks.push(copied.freeze());
    }
    chunks
}

fn length_prefix(length: usize) -> BytesMut {
    let mut prefix = BytesMut::with_capacity(PREFIX_LEN + length.min(COPY_THRESHOLD_BYTES));
    prefix.put_u8(0);
    // The length fits in a `u32`: even a leader's whole state takes only a few megabytes.
    prefix.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    prefix
}

fn field_len(number: u32, length: usize) -> usize {
    key_len(number) + encoded_len_varint(length as u64) + length
}

fn begin_field(number: u32, length: usize, out: &mut BytesMut) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    fn to_node(what: What) -> pb::ToNode {
        pb::ToNode { what: Some(what) }
    }

    fn update(parts: &[usize], left: Vec<u64>) -> pb::ToNode {
        let parts = parts.iter().map(|length| Bytes::from(vec![7; *length])).collect();
        to_node(What::Update(pb::TableUpdate { follows: 300, generation: u64::MAX, parts, left }))
    }

    fn read(chunks: &[Bytes]) -> pb::ToNode {
        let all = chunks.concat();
        let length = u32::from_be_bytes(all[1..PREFIX_LEN].try_into().unwrap());
        assert_eq!((all[0], length as usize), (0, all.len() - PREFIX_LEN));
        pb::ToNode::decode(&all[PREFIX_LEN..]).unwrap()
    }

    #[test]
    fn every_message_can_be_decoded_and_large_parts_are_not_copied() {
        for message in [
            pb::ToNode::default(),
            to_node(What::Heartbeat(pb::HeartbeatReply {
                sequence: 3,
                confirmed: 2,
                pause_ms: 0,
                now_ms: 0,
                wall_ms: 0,
            })),
            to_node(What::Managers(pb::ManagerList::default())),
            update(&[], vec![]),
            update(&[0, 1, COPY_THRESHOLD_BYTES - 1], vec![1, u64::MAX]),
            update(&[COPY_THRESHOLD_BYTES], vec![]),
            update(&[3, 200_000, 5, 70_000, COPY_THRESHOLD_BYTES, 0], vec![9]),
        ] {
            let chunks = encode_chunks(&message);
            assert_eq!(read(&chunks), message);
            let Some(What::Update(update)) = &message.what else { continue };
            for part in update.parts.iter().filter(|part| part.len() >= COPY_THRESHOLD_BYTES) {
                assert!(chunks.iter().any(|chunk| chunk.as_ptr() == part.as_ptr()), "it is shared");
            }
        }
    }

    #[test]
    fn many_small_deltas_become_few_frames() {
        let message = update(&[[2_000; 100].as_slice(), &[200_000, 1]].concat(), vec![]);
        let frames: Vec<Bytes> = join_small_chunks(encode_chunks(&message)).collect();
        assert_eq!(read(&frames), message);
        assert_eq!(frames.len(), 7);
    }

    #[tokio::test]
    async fn a_stream_ends_with_its_status_and_nothing_comes_after_an_error() {
        let beat = || Ok(to_node(What::Heartbeat(pb::HeartbeatReply::default())));
        let lost = || Err(Status::unavailable("it is gone"));
        for (responses, messages, status) in
            [(vec![beat(), beat()], 2, "0"), (vec![], 0, "0"), (vec![beat(), lost(), beat()], 1, "14")]
        {
            let responses: Stream = Box::pin(tokio_stream::iter(responses));
            let response = respond(responses);
            assert_eq!(response.headers()[header::CONTENT_TYPE], "application/grpc");
            let all = response.into_body().collect().await.unwrap();
            assert_eq!(all.trailers().unwrap()["grpc-status"], status);
            let each = PREFIX_LEN + beat().unwrap().encoded_len();
            assert_eq!(all.to_bytes().len(), messages * each);
        }
    }
}
