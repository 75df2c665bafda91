//! Checks, for each kind of connection, that unread streams do not block other calls.

use rswarm_proto::v1 as pb;
use rswarm_proto::v1::event_log_client::EventLogClient;
use rswarm_proto::v1::event_log_server::{EventLog, EventLogServer};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio_stream::Stream;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

/// Enough streams to fill a connection's default flow-control window.
const UNREAD: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A server that streams large events: either four, or as many as the client reads.
struct Events;

#[tonic::async_trait]
impl EventLog for Events {
    type EventsStream = Pin<Box<dyn Stream<Item = Result<pb::EventBatch, Status>> + Send>>;

    async fn events(
        &self,
        request: Request<pb::EventsRequest>,
    ) -> Result<Response<Self::EventsStream>, Status> {
        let event = pb::Event { name: "x".repeat(64 << 10), ..Default::default() };
        let batch: Result<_, Status> = Ok(pb::EventBatch { events: vec![event], ..Default::default() });
        let count = if request.get_ref().follow { usize::MAX } else { 4 };
        Ok(Response::new(Box::pin(tokio_stream::iter(std::iter::repeat_n(batch, count)))))
    }
}

async fn events(
    client: &mut EventLogClient<impl GrpcService<Body, ResponseBody = Body>>,
    follow: bool,
) -> Streaming<pb::EventBatch> {
    let request = pb::EventsRequest { follow, ..Default::default() };
    client.events(request).await.expect("the server answers").into_inner()
}

/// Leaves streams unread on the connection from `connect`, and checks that other calls still get responses.
pub async fn check<T, F: Future<Output = EventLogClient<T>>>(connect: impl FnOnce(PathBuf) -> F)
where
    T: GrpcService<Body, ResponseBody = Body>,
{
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("s");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let server = Server::builder().add_service(EventLogServer::new(Events));
    let server = tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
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
