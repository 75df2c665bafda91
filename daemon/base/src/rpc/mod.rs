//! gRPC between nodes over TLS, and from the command line over a unix socket: access control, connections to
//! other nodes, and incoming connections.

pub mod access;
pub mod addresses;
mod connection;
pub mod dial;
pub mod forward;
pub mod listen;
mod rules;
pub mod stale;
pub mod unix_socket;

pub use connection::Connector;
pub use rswarm_proto::rpc::Stream;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// The result of a call.
pub type Reply<T> = Result<Response<T>, Status>;

/// The sending end of a streaming response.
pub type Sink<T> = mpsc::Sender<Result<T, Status>>;

/// A streaming response whose messages come from a channel.
pub fn stream_from_channel<T: Send + 'static>(receiver: mpsc::Receiver<Result<T, Status>>) -> Stream<T> {
    Box::pin(ReceiverStream::new(receiver))
}

/// How many calls a peer may cancel before the server has accepted them; more close the connection. The default of 20
/// is too low for a connection that carries the calls of many clients, which may all disconnect at once.
pub const CANCELED_STREAMS_MAX: usize = 4_096;
