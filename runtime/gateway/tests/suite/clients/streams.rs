//! Responses with trailers, as used by gRPC.

use super::fixture::{Fixture, soon};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rswarm_gateway::ClientTimeouts;

#[tokio::test]
async fn a_grpc_client_receives_the_status_trailer() {
    let fixture = Fixture::new(ClientTimeouts::default()).await;
    let stream = TokioIo::new(fixture.connect().await);
    let connected = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = soon(connected).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request = Request::post("https://a.test/rpc/Greeter/Greet")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(Bytes::from_static(b"\0\0\0\0\0")))
        .expect("a request");
    let response = soon(sender.send_request(request)).await.expect("an answer");
    assert_eq!(response.status(), 200);
    let response = soon(response.into_body().collect()).await.expect("the whole answer");
    let status = response.trailers().and_then(|trailers| trailers.get("grpc-status")).cloned();
    assert_eq!(status.expect("a status"), "0");
    assert_eq!(response.to_bytes(), "5 bytes\n");
}
