//! gRPC framing over hyper, for both directions. Unlike generated stubs, it is compiled once and not for each method.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::HeaderMap;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use std::convert::Infallible;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

pub(super) const CONTENT_TYPE: &str = "application/grpc";
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The size of a gRPC message's prefix: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

pub(super) type Body = StreamBody<ReceiverStream<Result<Frame<Bytes>, Infallible>>>;

/// Writes gRPC messages to an HTTP body. Dropping the writer ends the body.
pub(super) struct Writer(mpsc::Sender<Result<Frame<Bytes>, Infallible>>);

impl Writer {
    pub(super) fn new() -> (Self, Body) {
        let (sender, receiver) = mpsc::channel(16);
        (Self(sender), StreamBody::new(ReceiverStream::new(receiver)))
    }

    /// Sends an encoded message. If the peer has ended the call, the reading side reports why.
    pub(super) async fn send(&self, message: Vec<u8>) {
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put_slice(&message);
        let _ = self.0.send(Ok(Frame::data(framed.freeze()))).await;
    }

    /// Ends a response by sending `status` in the trailers.
    pub(super) async fn finish(self, status: Status) {
        let mut trailers = HeaderMap::new();
        if status.add_header(&mut trailers).is_ok() {
            let _ = self.0.send(Ok(Frame::trailers(trailers))).await;
        }
    }

    /// Waits until the peer cancels the call.
    pub(super) async fn closed(&self) {
        self.0.closed().await;
    }
}

/// Reads messages from a body.
pub(super) struct Reader {
    body: Incoming,
    buffer: BytesMut,
}

impl Reader {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body, buffer: BytesMut::new() }
    }

    /// The next encoded message; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = split_message(&mut self.buffer)? {
                return Ok(Some(message));
            }
            match self.body.frame().await.transpose().map_err(connection_error)?.map(Frame::into_data) {
                Some(Ok(data)) => self.buffer.extend_from_slice(&data),
                Some(Err(frame)) => frame.trailers_ref().map_or(Ok(()), check_status)?,
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::invalid_argument("the client sent an incomplete message")),
            }
        }
    }
}

pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Returns the error in a response's headers or trailers.
pub(super) fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    // Remove the status details before parsing, because tonic assumes that they are valid Base64.
    let mut headers = headers.clone();
    headers.remove("grpc-status-details-bin");
    Status::from_header_map(&headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}

pub(super) fn connection_error(error: hyper::Error) -> Status {
    Status::aborted(format!("the connection to the client failed: {error}"))
}

fn split_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, Status> {
    let Some(&[compressed, length @ ..]) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(length) as usize;
    if compressed != 0 || length > MESSAGE_BYTES_MAX {
        return Err(Status::invalid_argument("a gRPC message is compressed or larger than 4 MiB"));
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    // Copy the message, because any field that is retained from it would otherwise keep the whole buffer alive.
    let message = Bytes::copy_from_slice(&buffer[PREFIX_BYTES..][..length]);
    buffer.advance(PREFIX_BYTES + length);
    Ok(Some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_messages_within_the_limit_are_read() {
        let split = |bytes: &[u8]| split_message(&mut bytes.into()).ok();
        assert_eq!(split(b"\0\0\0\0\x02abc"), Some(Some("ab".into())));
        assert_eq!([split(b"\0\0"), split(b"\0\0\0\0\x02a")], [Some(None), Some(None)]);
        assert_eq!([split(b"\0\xff\0\0\0"), split(b"\x01\0\0\0\0")], [None, None]);
    }
}
