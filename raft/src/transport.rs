//! The interface through which the user of this crate carries frames between managers.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::Stream;

use crate::Member;

/// The request frames that are sent to a peer.
pub type Frames = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// The response frames from a peer, until the connection breaks.
pub type ResponseStream = Pin<Box<dyn Stream<Item = Result<Bytes, Unreachable>> + Send>>;

/// The error for a peer that could not be reached, or an exchange that was interrupted.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unreachable(
    /// The error message.
    pub String,
);

impl Unreachable {
    /// Wraps an error of the transport.
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Self(reason.to_string())
    }
}

/// The future of a request to a peer, which fails if the peer is unreachable.
pub type Exchange<'a, T> = BoxFuture<'a, Result<T, Unreachable>>;

/// Transports frames (opaque bytes, at most [`crate::FRAME_BYTES_MAX`]) to other managers, and their responses
/// back.
///
/// A transport connects as needed, authenticates the peer as [`Member::node`], and passes incoming frames to
/// [`crate::Log::handle_call`], [`crate::Log::handle_append`] and [`crate::Log::handle_snapshot`] there.
/// Append and snapshot streams should have connections of their own, so that neither delays a call. Dropping
/// a future or a response stream ends the exchange.
pub trait Transport: Send + Sync + 'static {
    /// Sends one frame and returns the response, within `deadline`.
    fn call<'a>(&'a self, to: &'a Member, frame: Bytes, deadline: Duration) -> Exchange<'a, Bytes>;

    /// Opens a log replication stream, which exchanges frames in order until either side closes it. Frames must be
    /// pipelined: sent without waiting for earlier responses.
    fn append<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, ResponseStream>;

    /// Streams the frames of a snapshot to a peer, and returns the peer's single response.
    fn snapshot<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, Bytes>;
}
