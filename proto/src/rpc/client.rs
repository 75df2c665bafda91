//! The calling side: a channel over any transport, and the futures of its responses.

use super::Limits;
use super::codec::{Codec, Decode, Encode, Outgoing, erase};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use http::uri::PathAndQuery;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tower::{BoxError, ServiceExt};

type HttpFuture = BoxFuture<'static, Result<http::Response<Body>, BoxError>>;
type Messages = BoxStream<'static, Outgoing>;

/// Carries the HTTP requests of calls. Every cloneable Tower service does, such as tonic's channel.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request once the transport is ready for it.
    fn send(&self, request: http::Request<Body>) -> HttpFuture;
}

impl<S> Transport for S
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + Sync + 'static,
    S::Error: Into<BoxError>,
    S::Future: Send,
{
    fn send(&self, request: http::Request<Body>) -> HttpFuture {
        let response = self.clone().oneshot(request);
        Box::pin(response.map(|response| response.map_err(Into::into)))
    }
}

/// What a generated client makes its calls on. Clones share the transport.
#[derive(Clone)]
pub struct Channel {
    transport: Arc<dyn Transport>,
    limits: Limits,
}

impl Channel {
    pub(crate) fn new(transport: impl Transport) -> Self {
        Self { transport: Arc::new(transport), limits: Limits::default() }
    }

    pub(crate) fn set_decoding_limit(&mut self, bytes: usize) {
        self.limits.decoding = Some(bytes);
    }

    pub(crate) fn set_encoding_limit(&mut self, bytes: usize) {
        self.limits.encoding = Some(bytes);
    }

    pub(crate) fn unary<R>(&self, path: &'static str, request: Request<impl Encode>) -> PendingResponse<R> {
        PendingResponse::new(self.call_for_message(path, single(request.map(erase))))
    }

    pub(crate) fn client_streaming<R>(
        &self,
        path: &'static str,
        request: Request<impl stream::Stream<Item: Encode> + Send + 'static>,
    ) -> PendingResponse<R> {
        PendingResponse::new(self.call_for_message(path, request.map(erase_all)))
    }

    pub(crate) fn server_streaming<R: Decode>(
        &self,
        path: &'static str,
        request: Request<impl Encode>,
    ) -> PendingStream<R> {
        self.call_for_stream(path, single(request.map(erase)))
    }

    pub(crate) fn streaming<R: Decode>(
        &self,
        path: &'static str,
        request: Request<impl stream::Stream<Item: Encode> + Send + 'static>,
    ) -> PendingStream<R> {
        self.call_for_stream(path, request.map(erase_all))
    }

    fn call_for_message(
        &self,
        path: &'static str,
        request: Request<Messages>,
    ) -> BoxFuture<'static, Result<Response<Bytes>, Status>> {
        let mut grpc = self.grpc();
        let path = PathAndQuery::from_static(path);
        Box::pin(async move { grpc.client_streaming(request, path, Codec::new()).await })
    }

    fn call_for_stream<R: Decode>(&self, path: &'static str, request: Request<Messages>) -> PendingStream<R> {
        let mut grpc = self.grpc();
        let path = PathAndQuery::from_static(path);
        Box::pin(async move { grpc.streaming(request, path, Codec::new()).await })
    }

    fn grpc(&self) -> Grpc<TransportService> {
        let mut grpc = Grpc::new(TransportService(self.transport.clone()));
        if let Some(bytes) = self.limits.decoding {
            grpc = grpc.max_decoding_message_size(bytes);
        }
        if let Some(bytes) = self.limits.encoding {
            grpc = grpc.max_encoding_message_size(bytes);
        }
        grpc
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Channel").field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// A call whose response is a stream of `R`. Nothing is sent until it is polled.
pub type PendingStream<R> = BoxFuture<'static, Result<Response<Streaming<R>>, Status>>;

/// A call whose response is one message of type `R`. Nothing is sent until it is polled.
#[must_use = "a call is only made if it is awaited"]
pub struct PendingResponse<R> {
    encoded: BoxFuture<'static, Result<Response<Bytes>, Status>>,
    message: PhantomData<fn() -> R>,
}

impl<R> PendingResponse<R> {
    fn new(encoded: BoxFuture<'static, Result<Response<Bytes>, Status>>) -> Self {
        Self { encoded, message: PhantomData }
    }
}

impl<R: Decode> Future for PendingResponse<R> {
    type Output = Result<Response<R>, Status>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.encoded.as_mut().poll(context))?;
        let (metadata, bytes, extensions) = response.into_parts();
        let message = R::decode_from(bytes)?;
        Poll::Ready(Ok(Response::from_parts(metadata, message, extensions)))
    }
}

fn single(request: Request<Outgoing>) -> Request<Messages> {
    request.map(|message| stream::iter([message]).boxed())
}

fn erase_all(messages: impl stream::Stream<Item: Encode> + Send + 'static) -> Messages {
    messages.map(erase).boxed()
}

struct TransportService(Arc<dyn Transport>);

impl tower::Service<http::Request<Body>> for TransportService {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = HttpFuture;

    /// [`Transport::send`] does the waiting.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> HttpFuture {
        self.0.send(request)
    }
}
