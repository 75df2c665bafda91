//! Generated clients that call generated servers, without a network between them.

use super::{Router, Service, Stream};
use crate::v1 as pb;
use crate::v1::raft_client::RaftClient;
use crate::v1::raft_server::{self, Raft};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::{Code, Request, Response, Status, Streaming};

/// Responds with what it receives.
struct Echo;

#[tonic::async_trait]
impl Raft for Echo {
    async fn call(&self, request: Request<pb::Frame>) -> Result<Response<pb::Frame>, Status> {
        let (metadata, extensions, frame) = request.into_parts();
        if frame.data.is_empty() {
            return Err(Status::not_found("no data"));
        }
        Ok(Response::from_parts(metadata, frame, extensions))
    }

    async fn append(
        &self,
        request: Request<Streaming<pb::Frame>>,
    ) -> Result<Response<Stream<pb::Frame>>, Status> {
        let end = stream::iter([Err(Status::aborted("the end"))]);
        Ok(Response::new(request.into_inner().chain(end).boxed()))
    }

    async fn snapshot(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<pb::Frame>, Status> {
        let parts: Vec<Bytes> = request.into_inner().map_ok(|frame| frame.data).try_collect().await?;
        Ok(Response::new(pb::Frame { data: parts.concat().into() }))
    }
}

fn client(service: Service) -> RaftClient {
    RaftClient::new(Router::new(vec![service]))
}

fn echo() -> Service {
    raft_server::service(Echo)
}

fn frame(text: &'static str) -> pb::Frame {
    pb::Frame { data: text.into() }
}

#[tokio::test]
async fn a_unary_call_carries_its_message_metadata_and_error() {
    let mut request = Request::new(frame("ping"));
    request.metadata_mut().insert("color", "blue".parse().unwrap());
    let response = client(echo()).call(request).await.unwrap();
    assert_eq!(response.metadata().get("color").unwrap(), "blue");
    assert_eq!(response.into_inner(), frame("ping"));

    let error = client(echo()).call(frame("")).await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::NotFound, "no data"));
}

#[tokio::test]
async fn streams_keep_their_order_and_end_with_the_handlers_status() {
    let frames = || stream::iter([frame("a"), frame("b")]);
    let joined = client(echo()).snapshot(frames()).await.unwrap();
    assert_eq!(joined.into_inner(), frame("ab"));

    let mut echoed = client(echo()).append(frames()).await.unwrap().into_inner();
    assert_eq!(echoed.message().await.unwrap(), Some(frame("a")));
    assert_eq!(echoed.message().await.unwrap(), Some(frame("b")));
    assert_eq!(echoed.message().await.unwrap_err().code(), Code::Aborted);
}

#[tokio::test]
async fn each_size_limit_rejects_a_larger_message() {
    let limited = [
        client(echo().max_decoding_message_size(4)),
        client(echo().max_encoding_message_size(4)),
        client(echo()).max_decoding_message_size(4),
        client(echo()).max_encoding_message_size(4),
    ];
    for mut client in limited {
        assert_eq!(client.call(frame("ab")).await.unwrap().into_inner(), frame("ab"));
        assert_eq!(client.call(frame("abc")).await.unwrap_err().code(), Code::OutOfRange);
    }
}

#[tokio::test]
async fn a_server_accepts_4_mib_unless_it_raises_the_limit() {
    let large = pb::Frame { data: vec![1; 5 << 20].into() };
    let error = client(echo()).call(large.clone()).await.unwrap_err();
    assert_eq!(error.code(), Code::OutOfRange);

    let mut raised = client(echo().max_decoding_message_size(6 << 20)).max_decoding_message_size(6 << 20);
    assert!(raised.call(large.clone()).await.unwrap().into_inner() == large);
}

/// Callers recognize older daemons by this code.
#[tokio::test]
async fn unknown_services_and_methods_are_unimplemented() {
    let without_services = Router::new(Vec::new());
    let error = RaftClient::new(without_services).call(frame("ping")).await.unwrap_err();
    assert_eq!(error.code(), Code::Unimplemented);

    let without_methods = Service::new(pb::event_log_server::NAME, |call| {
        raft_server::dispatch(std::sync::Arc::new(Echo), call)
    });
    let mut events = pb::event_log_client::EventLogClient::new(Router::new(vec![without_methods]));
    let error = events.events(pb::EventsRequest::default()).await.unwrap_err();
    assert_eq!(error.code(), Code::Unimplemented);
}
