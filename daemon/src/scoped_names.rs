//! A layer that lets clients which have selected a namespace use [short names](rswarm_proto::names). It runs in the
//! daemon that the client is connected to, so handlers and other nodes see only namespace-qualified names.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use hyper::body::Frame;
use rswarm_control::model::DEFAULT_NAMESPACE;
use rswarm_control::rules::access::Caller;
use rswarm_proto::headers::NAMESPACE;
use rswarm_proto::names::{Direction, Layout, METHODS, REQUEST_BYTES_MAX, translate};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;
use tower::layer::{Layer, layer_fn};

/// The compression flag and the length that precede each gRPC message.
const PREFIX_BYTES: usize = 5;

/// Creates the name translation layer. It must run after the access layer, which determines the caller's namespace.
pub fn layer<S>() -> impl Layer<S, Service = ScopedNames<S>> + Clone {
    layer_fn(ScopedNames)
}

/// The Tower middleware created by [`layer`], which translates between short and namespace-qualified names.
#[derive(Clone)]
pub struct ScopedNames<S>(S);

impl<S> tower::Service<http::Request<Body>> for ScopedNames<S>
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let selected = request.headers().get(NAMESPACE).cloned();
        let scope = request.extensions().get::<Arc<Caller>>().and_then(|caller| caller.scope.clone());
        let translation = scope.filter(|scope| scope != DEFAULT_NAMESPACE).and_then(|scope| {
            Some((scope, METHODS.iter().find(|method| method.path == request.uri().path())?))
        });
        if let Some((scope, method)) = &translation {
            request.headers_mut().remove(http::header::CONTENT_LENGTH);
            request = request.map(|body| translate_body(body, method.request, scope, Direction::Request));
        }
        let response = self.0.call(request);
        Box::pin(async move {
            let mut response = response.await?;
            // Echo the header, so that the client can tell that this daemon supports namespaces.
            if let Some(selected) = selected {
                response.headers_mut().insert(NAMESPACE, selected);
            }
            let Some((scope, method)) = translation else { return Ok(response) };
            Ok(response.map(|body| translate_body(body, method.response, &scope, Direction::Response)))
        })
    }
}

fn translate_body(body: Body, layout: Layout, namespace: &str, direction: Direction) -> Body {
    if layout.is_empty() || hyper::body::Body::is_end_stream(&body) {
        return body;
    }
    Body::new(TranslatedBody {
        body,
        buffer: BytesMut::new(),
        layout,
        namespace: namespace.to_owned(),
        direction,
    })
}

struct TranslatedBody {
    body: Body,
    buffer: BytesMut,
    layout: Layout,
    namespace: String,
    direction: Direction,
}

impl TranslatedBody {
    /// Takes the next gRPC message from the buffer and translates the object names in it. Returns `None` until a
    /// complete message is buffered.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(mut prefix) = self.buffer.get(..PREFIX_BYTES) else { return Ok(None) };
        let compression = prefix.get_u8();
        let length = prefix.get_u32() as usize;
        if compression != 0 || self.direction == Direction::Request && length > REQUEST_BYTES_MAX {
            return Err(Status::invalid_argument("the gRPC message is compressed or too large"));
        }
        let Some(message) = self.buffer[PREFIX_BYTES..].get(..length) else { return Ok(None) };
        let malformed = || Status::invalid_argument("the gRPC message is malformed");
        let message =
            translate(message, self.layout, &self.namespace, self.direction).ok_or_else(malformed)?;
        self.buffer.advance(PREFIX_BYTES + length);
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len().try_into().map_err(|_| malformed())?);
        framed.put_slice(&message);
        Ok(Some(framed.freeze()))
    }
}

impl hyper::body::Body for TranslatedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(message) = self.next_message()? {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => self.buffer.extend_from_slice(&data),
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None if self.buffer.is_empty() => return Poll::Ready(None),
                None => {
                    return Poll::Ready(Some(Err(Status::invalid_argument("the last message is truncated"))));
                }
            }
        }
    }
}
