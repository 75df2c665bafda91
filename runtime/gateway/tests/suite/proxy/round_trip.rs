//! Requests and responses of every method, framing and HTTP version arrive as they were sent.

use super::{Proxy, soon};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use rswarm_gateway::ClientTimeouts;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// The headers and the body of a message.
#[derive(Clone, Debug)]
struct Message {
    /// The values of one repeated header.
    values: Vec<String>,
    /// The sizes of the body's chunks.
    chunks: Vec<usize>,
    has_length: bool,
    has_trailer: bool,
}

/// A received message: header values, body and trailer.
type Received = (Vec<String>, Bytes, bool);

struct Frames(VecDeque<Frame<Bytes>>);

impl Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }
}

impl Message {
    fn bytes(&self) -> Bytes {
        (0..self.chunks.iter().sum()).map(|at: usize| (at % 251) as u8).collect()
    }

    fn expected(&self) -> Received {
        (self.values.clone(), self.bytes(), self.has_trailer)
    }

    /// Writes the headers, and returns the body.
    fn write(&self, headers: &mut HeaderMap, is_chunked: bool) -> Frames {
        let mut bytes = self.bytes();
        for value in &self.values {
            headers.append("x-value", value.parse().expect("a header"));
        }
        if self.has_length {
            headers.insert("content-length", bytes.len().into());
        } else if is_chunked && !bytes.is_empty() {
            headers.insert("transfer-encoding", HeaderValue::from_static("chunked"));
        }
        let mut frames: VecDeque<_> =
            self.chunks.iter().map(|size| Frame::data(bytes.split_to(*size))).collect();
        if self.has_trailer {
            headers.insert("trailer", HeaderValue::from_static("x-sum"));
            frames.push_back(Frame::trailers(HeaderMap::from_iter([(
                "x-sum".parse().expect("a name"),
                7.into(),
            )])));
        }
        Frames(frames)
    }
}

async fn receive(headers: &HeaderMap, body: Incoming) -> Received {
    let values =
        headers.get_all("x-value").iter().map(|value| value.to_str().expect("text").to_owned()).collect();
    let body = body.collect().await.expect("a whole body");
    let has_trailer = body.trailers().is_some_and(|trailers| trailers["x-sum"] == "7");
    (values, body.to_bytes(), has_trailer)
}

fn message() -> impl Strategy<Value = Message> {
    let chunks = vec(prop_oneof![1..20_usize, 16_000..100_000_usize], 0..4);
    (vec("[!-~]([ -~]{0,30}[!-~])?", 0..3), chunks, any::<[bool; 2]>()).prop_map(
        |(values, chunks, [has_length, trailer])| Message {
            has_trailer: trailer && !has_length && !chunks.is_empty(),
            values,
            chunks,
            has_length,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn messages_arrive_as_they_were_sent(
        version in select(vec![Version::HTTP_10, Version::HTTP_11, Version::HTTP_2]),
        upstream in select(vec!["protocol=http", "protocol=h2c"]),
        method in select(vec!["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "PROPFIND", "QUERY"]),
        target in "(/[a-z:@+,=]{1,8}){1,3}(\\?[a-z=&%{}|\\[\\]]{1,12})?",
        status in select(vec![200, 201, 204, 206, 304, 404, 500, 599]),
        (mut sent, mut reply) in (message(), message()),
    ) {
        if version == Version::HTTP_10 {
            sent.has_length = true;
            sent.has_trailer = false;
            reply.has_trailer = false;
        }
        if method == "HEAD" || [204, 304].contains(&status) {
            reply.chunks = Vec::new();
            reply.has_length = false;
            reply.has_trailer = false;
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (at_task, at_client) = runtime.block_on(soon(async {
            let (seen, mut requests) = mpsc::unbounded_channel();
            let reply = reply.clone();
            let task = service_fn(move |request: Request<Incoming>| {
                let seen = seen.clone();
                let reply = reply.clone();
                async move {
                    let (head, body) = request.into_parts();
                    let target = head.uri.path_and_query().expect("a target").to_string();
                    seen.send((head.method, target, receive(&head.headers, body).await)).expect("the test waits");
                    let (mut head, ()) = Response::new(()).into_parts();
                    head.status = StatusCode::from_u16(status).expect("a status");
                    let body = reply.write(&mut head.headers, false);
                    Ok::<_, Infallible>(Response::from_parts(head, body))
                }
            });
            let serve = move |stream| auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), task.clone()).into_owned();
            let proxy = Proxy::start(&[upstream], ClientTimeouts::default(), serve).await;
            let uri = if version == Version::HTTP_2 { format!("http://a.test{target}") } else { target.clone() };
            let request = Request::builder().method(method).version(version).uri(uri).header("host", "a.test").header("te", "trailers");
            let (mut head, ()) = request.body(()).expect("a request").into_parts();
            let body = sent.write(&mut head.headers, version == Version::HTTP_11);
            let request = Request::from_parts(head, body);
            let stream = TokioIo::new(TcpStream::connect(proxy.address).await.expect("it listens"));
            let response = if version == Version::HTTP_2 {
                let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.expect("HTTP/2");
                tokio::spawn(connection);
                sender.send_request(request).await
            } else {
                let (mut sender, connection) = http1::handshake(stream).await.expect("HTTP/1");
                tokio::spawn(connection);
                sender.send_request(request).await
            };
            let (head, body) = response.expect("a response").into_parts();
            let at_client = (head.status.as_u16(), receive(&head.headers, body).await);
            (requests.try_recv().ok(), at_client)
        }));
        prop_assert!(at_task == Some((Method::from_bytes(method.as_bytes()).expect("a method"), target, sent.expected())), "the request differs");
        prop_assert!(at_client == (status, reply.expected()), "the response differs");
    }
}
