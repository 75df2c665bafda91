//! The gRPC runtime behind the generated clients and servers (`build/services.rs`).
//!
//! tonic's own generated code instantiates its whole call machinery, and prost's codecs, for every method in every
//! crate that calls or serves it. Here message types are erased at the boundary: tonic sees only bytes and trait
//! objects, and each message's codec is compiled once, in this crate.

mod client;
mod codec;
mod router;
mod server;

pub use client::{Channel, PendingResponse, PendingStream, Transport};
pub use codec::{Decode, Encode};
pub use router::Router;
pub use server::{Call, ResponseFuture, Service};

pub(crate) use codec::{invalid_message, messages};

use futures_util::stream::BoxStream;
use tonic::Status;

/// A streaming response, as a handler returns it.
pub type Stream<M> = BoxStream<'static, Result<M, Status>>;

/// The largest messages that one side of a call accepts and sends, in bytes. `None` means tonic's default: 4 MiB for
/// received messages, and no limit for sent ones.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    decoding: Option<usize>,
    encoding: Option<usize>,
}

#[cfg(test)]
mod tests;
