//! The lists of all services and of all tasks, in each API.

use super::SAMPLES;
use crate::cluster::Cluster;
use crate::meter::Meter;
use crate::stacks::REPLICAS;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use rswarm_control::model::{AuditRecord, Identity};
use rswarm_control::reconcile::convergence;
use rswarm_control::rules::access::{self, Caller, View};
use rswarm_proto::convert::{brief_service, brief_tasks};
use rswarm_proto::{shared_view, v1 as pb};
use serde_json::Value;
use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Runtime;

/// A gRPC message without fields: no compression, and a length of zero.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// Converts, encodes and decodes the responses of `ListServices` and `ListTasks`, once.
pub fn sample_grpc(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let state = &cluster.state;
    let listed = meter.sample("list-grpc-services", || {
        transmit(&pb::ListServicesResponse {
            statuses: state
                .services()
                .map(|service| convergence::task_counts(state, service).into())
                .collect(),
            services: state.services().map(|service| brief_service(service, 1, false)).collect(),
        })
    })?;
    ensure!(listed.services.len() == cluster.services, "gRPC lists too few services");

    let listed = meter.sample("list-grpc-tasks", || {
        let tasks = brief_tasks(state.tasks().map(|task| &**task));
        transmit(&pb::ListTasksResponse { tasks, ..Default::default() })
    })?;
    ensure!(listed.tasks.len() == cluster.services * REPLICAS, "gRPC lists too few tasks");
    Ok(())
}

fn transmit<M: Message + Default>(message: &M) -> Result<M> {
    Ok(M::decode(message.encode_to_vec().as_slice())?)
}

/// Requests the lists from the servers of the Docker and Kubernetes APIs, which have served them before.
pub fn sample_http(cluster: &Cluster, runtime: &Runtime, meter: &mut Meter) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let daemon = Daemon(access::view(&Arc::new(cluster.state.clone()), &Caller::root()));
    let docker_socket = runtime.block_on(start_docker_api(daemon.clone(), directory.path()))?;
    let docker = || runtime.block_on(UnixStream::connect(&docker_socket));
    let kubernetes = || runtime.block_on(async { connect_to_kubernetes_api(daemon.clone()) });

    // The servers close idle connections, and Callgrind is slow. So each list has its own, and is parsed last.
    let mut sample = |operation: &'static str, stream: UnixStream, path: &str, count: usize| -> Result<()> {
        let mut client = runtime.block_on(Client::new(stream))?;
        let body = runtime.block_on(client.read(path)).context(operation)?;
        for _ in 0..SAMPLES {
            meter.sample(operation, || runtime.block_on(client.discard(path))).context(operation)?;
        }
        let listed = count_objects(&body)?;
        ensure!(listed == count, "{path} lists {listed} objects instead of {count}");
        Ok(())
    };
    let services = cluster.services;
    let tasks = services * REPLICAS;
    sample("list-docker-services", docker()?, "/v1.52/services", services)?;
    sample("list-docker-tasks", docker()?, "/v1.52/tasks", tasks)?;
    sample("list-kubernetes-deployments", kubernetes()?, "/apis/apps/v1/deployments", services)?;
    sample("list-kubernetes-pods", kubernetes()?, "/api/v1/pods", tasks)
}

fn count_objects(body: &[u8]) -> Result<usize> {
    let list: Value = serde_json::from_slice(body)?;
    let objects = list.get("items").unwrap_or(&list).as_array();
    objects.map(Vec::len).context("the response is no list")
}

/// Returns its socket.
async fn start_docker_api(daemon: Daemon, directory: &Path) -> Result<PathBuf> {
    let daemon_socket = directory.join("daemon.sock");
    let listener = UnixListener::bind(&daemon_socket)?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            daemon.serve(stream);
        }
    });

    let socket = directory.join("docker.sock");
    let served_socket = socket.clone();
    let server = tokio::spawn(async move { rswarm_docker_api::serve(&served_socket, daemon_socket).await });
    while !socket.exists() {
        ensure!(!server.is_finished(), "the Docker API has not started");
        tokio::task::yield_now().await;
    }
    Ok(socket)
}

fn connect_to_kubernetes_api(daemon: Daemon) -> io::Result<UnixStream> {
    let (client, server) = UnixStream::pair()?;
    tokio::spawn(rswarm_kube_api::serve(server, Arc::new(daemon)));
    Ok(client)
}

/// Stands in for the daemon. Like the real one, it answers the list calls of its own front ends by sharing its view of
/// the state, and with an empty message.
#[derive(Clone)]
struct Daemon(View);

impl Daemon {
    fn serve(&self, stream: UnixStream) {
        let view = self.0.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            shared_view::share(&tonic::Request::from_http(request), &Caller::root(), &view);
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            let body = Full::new(Bytes::from_static(EMPTY_MESSAGE)).with_trailers(ready(Some(Ok(trailers))));
            ready(Ok::<_, Infallible>(Response::new(body)))
        });
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service),
        );
    }
}

impl rswarm_kube_api::Authenticator for Daemon {
    fn authenticate(&self, _: &HeaderMap) -> Result<Caller, tonic::Status> {
        Ok(Caller::root())
    }

    fn audit(&self, _: AuditRecord) {}

    fn connect(&self, _: Identity) -> io::Result<UnixStream> {
        let (client, server) = UnixStream::pair()?;
        self.serve(server);
        Ok(client)
    }
}

/// An HTTP connection.
struct Client(SendRequest<Empty<Bytes>>);

impl Client {
    async fn new(stream: UnixStream) -> Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    async fn read(&mut self, path: &str) -> Result<Bytes> {
        Ok(self.get(path).await?.collect().await?.to_bytes())
    }

    /// Reads a response without keeping it.
    async fn discard(&mut self, path: &str) -> Result<()> {
        let mut body = self.get(path).await?;
        while body.frame().await.transpose()?.is_some() {}
        Ok(())
    }

    async fn get(&mut self, path: &str) -> Result<Incoming> {
        self.0.ready().await?;
        let request = Request::get(path).header(http::header::HOST, "localhost").body(Empty::new())?;
        let response = self.0.send_request(request).await?;
        ensure!(response.status().is_success(), "{path} returned {}", response.status());
        Ok(response.into_body())
    }
}
