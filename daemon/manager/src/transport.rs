//! Carries Raft messages between managers over gRPC: votes and appended entries on one connection, snapshots on
//! another.

use super::Manager;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use rswarm_base::rpc::access::Peer;
use rswarm_base::rpc::dial::{Dialer, Purpose, root_cause};
use rswarm_base::rpc::{self, Reply};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::raft_client::RaftClient;
use rswarm_raft::{Exchange, FRAME_BYTES_MAX, Frames, Log, Member, ResponseStream, Transport, Unreachable};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status, Streaming};

/// Header with the calling manager's current address, which may differ from the one recorded in the log.
const ADDRESS_HEADER: &str = "rswarm-address";

/// The outbound Raft transport.
pub struct GrpcTransport {
    dialer: Arc<Dialer>,
}

impl GrpcTransport {
    /// Creates a transport that uses this dialer's connections.
    pub fn new(dialer: Arc<Dialer>) -> Self {
        Self { dialer }
    }

    fn client(&self, to: &Member, purpose: Purpose) -> Result<RaftClient, Unreachable> {
        let channel = self.dialer.channel(&to.node, &to.addr, purpose).map_err(Unreachable::new)?;
        // A frame plus protobuf overhead.
        let max_bytes = FRAME_BYTES_MAX + 1024;
        Ok(RaftClient::new(channel).max_decoding_message_size(max_bytes).max_encoding_message_size(max_bytes))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let own_address =
            self.dialer.addresses().own_address().and_then(|addr| AsciiMetadataValue::try_from(addr).ok());
        if let Some(addr) = own_address {
            request.metadata_mut().insert(ADDRESS_HEADER, addr);
        }
        request
    }
}

/// Outgoing frames, wrapped as messages.
struct OutgoingFrames(Frames);

impl Stream for OutgoingFrames {
    type Item = pb::Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<pb::Frame>> {
        self.0.as_mut().poll_next(cx).map(|frame| frame.map(|data| pb::Frame { data }))
    }
}

fn frame_bytes(frame: Result<pb::Frame, Status>) -> Result<Bytes, Unreachable> {
    frame.map(|frame| frame.data).map_err(unreachable_error)
}

fn unreachable_error(status: Status) -> Unreachable {
    Unreachable::new(root_cause(&status))
}

impl Transport for GrpcTransport {
    fn call<'a>(&'a self, to: &'a Member, frame: Bytes, deadline: Duration) -> Exchange<'a, Bytes> {
        Box::pin(async move {
            let mut request = self.request(pb::Frame { data: frame });
            request.set_timeout(deadline);
            let reply = self.client(to, Purpose::Raft)?.call(request).await.map_err(unreachable_error)?;
            Ok(reply.into_inner().data)
        })
    }

    fn append<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, ResponseStream> {
        Box::pin(async move {
            let mut client = self.client(to, Purpose::Raft)?;
            let responses =
                client.append(self.request(OutgoingFrames(frames))).await.map_err(unreachable_error)?;
            Ok(Box::pin(responses.into_inner().map(frame_bytes)) as ResponseStream)
        })
    }

    fn snapshot<'a>(&'a self, to: &'a Member, frames: Frames) -> Exchange<'a, Bytes> {
        Box::pin(async move {
            let mut client = self.client(to, Purpose::Snapshots)?;
            let reply =
                client.snapshot(self.request(OutgoingFrames(frames))).await.map_err(unreachable_error)?;
            Ok(reply.into_inner().data)
        })
    }
}

/// The inbound Raft transport: the gRPC service `Raft`.
pub struct RaftService {
    log: Box<dyn Fn() -> Option<Arc<Log>> + Send + Sync>,
    dialer: Option<Arc<Dialer>>,
}

impl RaftService {
    /// Creates the service. `manager` returns the manager currently running on this node, if any. The addresses of
    /// calling managers are recorded in `dialer`.
    pub fn new(manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>, dialer: Arc<Dialer>) -> Self {
        let log = Box::new(move || manager().map(|manager| manager.cluster().log().clone()));
        Self { log, dialer: Some(dialer) }
    }

    /// Creates a receiver for a standalone log, without a manager.
    pub fn for_log(log: Arc<Log>) -> Self {
        Self { log: Box::new(move || Some(log.clone())), dialer: None }
    }

    fn log<T>(&self, request: &Request<T>) -> Result<Arc<Log>, Status> {
        let log = (self.log)().ok_or_else(|| Status::unavailable("this node is not a manager"))?;
        if self.record_caller_address(request, &log) == Some(false) {
            return Err(Status::failed_precondition("another machine is using this manager's identity"));
        }
        Ok(log)
    }

    /// Records the address of the calling manager, and returns whether it was accepted; `None` if it is unknown.
    fn record_caller_address<T>(&self, request: &Request<T>, log: &Log) -> Option<bool> {
        let Peer::Remote { node: Some(node), .. } = request.extensions().get::<Peer>()? else { return None };
        let addr: SocketAddr = request.metadata().get(ADDRESS_HEADER)?.to_str().ok()?.parse().ok()?;
        let status = log.status();
        let member = status.member_by_node(&node.to_string())?;
        Some(self.dialer.as_ref()?.addresses().record_call(&member.node, &member.addr, &addr.to_string()))
    }
}

/// The incoming frames. A broken connection ends the stream like a closed one.
fn incoming_frames(stream: Streaming<pb::Frame>) -> Frames {
    Box::pin(stream.scan((), |(), frame| std::future::ready(frame.ok().map(|frame| frame.data))))
}

#[tonic::async_trait]
impl pb::raft_server::Raft for RaftService {
    async fn call(&self, request: Request<pb::Frame>) -> Reply<pb::Frame> {
        let data = self.log(&request)?.handle_call(request.into_inner().data).await;
        Ok(Response::new(pb::Frame { data }))
    }

    async fn append(&self, request: Request<Streaming<pb::Frame>>) -> Reply<rpc::Stream<pb::Frame>> {
        let responses = self.log(&request)?.handle_append(incoming_frames(request.into_inner()));
        Ok(Response::new(Box::pin(responses.map(|data| Ok(pb::Frame { data })))))
    }

    async fn snapshot(&self, request: Request<Streaming<pb::Frame>>) -> Reply<pb::Frame> {
        let data = self.log(&request)?.handle_snapshot(incoming_frames(request.into_inner())).await;
        Ok(Response::new(pb::Frame { data }))
    }
}
