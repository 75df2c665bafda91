//! The serving side: a service, and the way from an HTTP request to a handler's method and back.

use super::codec::{Codec, Decode, Decoder, Encode, Outgoing, erase};
use super::{Limits, Stream};
use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Request, Response, Status, Streaming};

/// The HTTP response to a call.
pub type ResponseFuture = BoxFuture<'static, http::Response<Body>>;

/// A method of the handler `H`, with the request `Q` and the response `R`.
type Method<H, Q, R> = for<'a> fn(&'a H, Request<Q>) -> BoxFuture<'a, Result<Response<R>, Status>>;

type ErasedReply = BoxFuture<'static, Result<Response<Stream<Outgoing>>, Status>>;

/// A gRPC service of any kind, for a [`Router`](super::Router).
#[derive(Clone)]
pub struct Service {
    name: &'static str,
    limits: Limits,
    serve: Arc<dyn Fn(Call) -> ResponseFuture + Send + Sync>,
}

impl Service {
    /// The service with the full name `name`, which passes each call to `serve`. The generated `service` functions
    /// suffice unless a call needs special treatment before the generated `dispatch`.
    pub fn new(name: &'static str, serve: impl Fn(Call) -> ResponseFuture + Send + Sync + 'static) -> Self {
        Self { name, limits: Limits::default(), serve: Arc::new(serve) }
    }

    /// Accepts messages of up to this size, instead of 4 MiB.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.decoding = Some(bytes);
        self
    }

    /// Fails a call instead of sending a larger message.
    #[must_use]
    pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.encoding = Some(bytes);
        self
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn serve(&self, request: http::Request<Body>) -> ResponseFuture {
        (self.serve)(Call { request, limits: self.limits })
    }
}

/// A call that has reached its service, with its messages still unread.
pub struct Call {
    request: http::Request<Body>,
    limits: Limits,
}

impl Call {
    /// The method's path, such as `/rswarm.v1.Control/ListNodes`.
    pub fn path(&self) -> &str {
        self.request.uri().path()
    }

    /// What the layers in front of the service have attached to the call.
    pub fn extensions(&self) -> &http::Extensions {
        self.request.extensions()
    }

    /// Ends the call with an error.
    pub fn reject(self, status: Status) -> ResponseFuture {
        Box::pin(ready(status.into_http()))
    }

    /// The request as a stream, for a handler that encodes its response itself. The receive buffer starts with
    /// `buffer_bytes`, and grows for larger messages.
    pub fn into_streaming_request<Q: Decode>(self, buffer_bytes: usize) -> Request<Streaming<Q>> {
        let decoder = Decoder::new(BufferSettings::new(buffer_bytes, buffer_bytes));
        let limit = self.limits.decoding;
        Request::from_http(self.request.map(|body| Streaming::new_request(decoder, body, None, limit)))
    }

    /// Serves a method whose request is one message.
    pub(crate) fn with_message<H, Q, R>(self, handler: Arc<H>, method: Method<H, Q, R>) -> ResponseFuture
    where
        H: ?Sized + Send + Sync + 'static,
        Q: Decode,
        R: IntoMessages,
    {
        self.with_encoded_message(ErasedMethod::new(move |request: Request<Bytes>| {
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let request = Request::from_parts(metadata, extensions, Q::decode_from(bytes)?);
                let response = method(&handler, request).await?;
                Ok(response.map(R::into_messages))
            })
        }))
    }

    /// Serves a method whose request is a stream.
    pub(crate) fn with_stream<H, Q, R>(
        self,
        handler: Arc<H>,
        method: Method<H, Streaming<Q>, R>,
    ) -> ResponseFuture
    where
        H: ?Sized + Send + Sync + 'static,
        Q: Decode,
        R: IntoMessages,
    {
        let method = ErasedMethod::new(move |request| {
            Box::pin(async move {
                let response = method(&handler, request).await?;
                Ok(response.map(R::into_messages))
            })
        });
        let mut grpc = self.grpc::<Q>();
        Box::pin(async move { grpc.streaming(method, self.request).await })
    }

    fn with_encoded_message(self, method: ErasedMethod<Bytes>) -> ResponseFuture {
        let mut grpc = self.grpc::<Bytes>();
        Box::pin(async move { grpc.server_streaming(method, self.request).await })
    }

    fn grpc<Q: Decode>(&self) -> Grpc<Codec<Q>> {
        Grpc::new(Codec::new()).apply_max_message_size_config(self.limits.decoding, self.limits.encoding)
    }
}

/// A handler's response. On the wire, a single message is a stream of one.
pub(crate) trait IntoMessages: Send + 'static {
    fn into_messages(self) -> Stream<Outgoing>;
}

impl<R: Encode> IntoMessages for R {
    fn into_messages(self) -> Stream<Outgoing> {
        single(erase(self))
    }
}

impl<R: Encode> IntoMessages for Stream<R> {
    fn into_messages(self) -> Stream<Outgoing> {
        self.map_ok(erase).boxed()
    }
}

fn single(message: Outgoing) -> Stream<Outgoing> {
    stream::iter([Ok(message)]).boxed()
}

/// A method that is bound to its handler, for one call.
struct ErasedMethod<Q>(Option<Box<dyn FnOnce(Request<Q>) -> ErasedReply + Send>>);

impl<Q> ErasedMethod<Q> {
    fn new(method: impl FnOnce(Request<Q>) -> ErasedReply + Send + 'static) -> Self {
        Self(Some(Box::new(method)))
    }

    fn call_once(&mut self, request: Request<Q>) -> ErasedReply {
        let method = self.0.take().expect("tonic calls a method once for each request");
        method(request)
    }
}

impl ServerStreamingService<Bytes> for ErasedMethod<Bytes> {
    type Response = Outgoing;
    type ResponseStream = Stream<Outgoing>;
    type Future = ErasedReply;

    fn call(&mut self, request: Request<Bytes>) -> ErasedReply {
        self.call_once(request)
    }
}

impl<Q> StreamingService<Q> for ErasedMethod<Streaming<Q>> {
    type Response = Outgoing;
    type ResponseStream = Stream<Outgoing>;
    type Future = ErasedReply;

    fn call(&mut self, request: Request<Streaming<Q>>) -> ErasedReply {
        self.call_once(request)
    }
}
