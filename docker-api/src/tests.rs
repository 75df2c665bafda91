//! Tests the API against an in-process state, with an unreachable daemon.

use crate::Api;
use crate::connections::Connections;
use futures_util::future::BoxFuture;
use rswarm_control::State;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tonic::Status;

/// Returns the response to a request, given the result of reading the state.
async fn get(path: &str, state: Result<Option<Arc<State>>, Status>) -> String {
    let read = move || -> BoxFuture<'static, _> {
        let state = state.clone();
        Box::pin(async move { state })
    };
    let mut connections = Connections::new(Api::new(PathBuf::new()).with_state(Arc::new(read)));
    let (mut client, server) = UnixStream::pair().expect("a pair of sockets");
    let permit = connections.permit().await.expect("there is room");
    connections.serve_connection(permit, std::future::ready(Some(server)));
    let request = format!("GET {path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.expect("it reads");
    let mut response = String::new();
    client.read_to_string(&mut response).await.expect("it answers");
    response
}

#[tokio::test]
async fn lists_come_from_the_state_and_without_one_from_the_daemon() {
    for path in ["/services", "/services?status=1", "/tasks"] {
        let listed = get(path, Ok(Some(Arc::default()))).await;
        assert!(listed.starts_with("HTTP/1.1 200 ") && listed.ends_with("\r\n\r\n[]"), "{path}: {listed}");
        let requested = get(path, Ok(None)).await;
        assert!(
            requested.starts_with("HTTP/1.1 503 ") && requested.contains("rswarm daemon"),
            "{path}: {requested}"
        );
        let rejected = get(path, Err(Status::unavailable("there is no leader"))).await;
        assert!(rejected.starts_with("HTTP/1.1 503 "), "{path}: {rejected}");
        assert!(rejected.contains("there is no leader"), "{path}: {rejected}");
    }
}
