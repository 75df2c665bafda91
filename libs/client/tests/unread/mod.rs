//! Checks, for each kind of connection, that unread streams do not block other calls.

use rswarm_proto::rpc::{Router, Stream};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::event_log_client::EventLogClient;
use rswarm_proto::v1::event_log_server::{self, EventLog};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// Enough streams to fill a connection's default flow-control window.
const UNREAD: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A server that streams large events: either four, or as many as the client reads.
struct Events;

#[tonic::async_trait]
impl EventLog for Events {
    async fn events(
        &self,
        request: Request<pb::EventsRequest>,
    ) -> Result<Response<Stream<pb::EventBatch>>, Status> {
        let event = pb::Event { name: "x".repeat(64 << 10), ..Default::default() };
        let batch: Result<_, Status> = Ok(pb::EventBatch { events: vec![event], ..Default::default() });
        let count = if request.get_ref().follow { usize::MAX } else { 4 };
        Ok(Response::new(Box::pin(tokio_stream::iter(std::iter::repeat_n(batch, count)))))
    }
}

async fn events(client: &mut EventLogClient, follow: bool) -> Streaming<pb::EventBatch> {
    let request = pb::EventsRequest { follow, ..Default::default() };
    client.events(request).await.expect("the server answers").into_inner()
}

/// Leaves streams unread on the connection from `connect`, and checks that other calls still get responses.
pub async fn check<F: Future<Output = EventLogClient>>(connect: impl FnOnce(PathBuf) -> F) {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("s");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let router = Router::new(vec![event_log_server::service(Events)]);
    let server =
        tokio::spawn(Server::builder().serve_with_incoming(router, UnixListenerStream::new(listener)));
    let mut client = connect(socket).await;
    let mut unread = Vec::new();
    for _ in 0..UNREAD {
        let mut stream = events(&mut client, true).await;
        stream.message().await.expect("the stream goes on").expect("there is an event");
        unread.push(stream);
    }
    let others = async {
        for _ in 0..UNREAD {
            let mut stream = events(&mut client, false).await;
            while stream.message().await.expect("the stream goes on").is_some() {}
        }
    };
    tokio::time::timeout(TIMEOUT, others).await.expect("other calls are answered");
    drop(unread);
    server.abort();
}
