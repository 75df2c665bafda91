//! The Docker API on a cluster with a thousand services: the latency of list requests, and the cost of clients that
//! stream events.
//!
//! The services are unschedulable, so ten thousand tasks stay pending and no container runs.

mod grants;

use super::figure::{Figure, Samples, Stat};
use super::{log_progress, service, testbed::Testbed};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use http::header::HOST;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rswarm_chaos::process::usage;
use rswarm_control::model::{Constraint, ServiceSpec};
use rswarm_proto::v1 as pb;
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

/// The number of nodes.
pub const NODES: u8 = 1;
/// The number of services, and of the tasks of each.
const SERVICES: usize = 1_000;
const REPLICAS: usize = 10;
/// The number of services that are created at the same time.
const CONCURRENCY: usize = 32;
/// The number of clients that follow events, and the time between two events.
const LISTENERS: usize = 200;
const EVENT_INTERVAL: Duration = Duration::from_secs(1);
/// The socket of the API, as a node sees it.
const SOCKET: &str = "/run/rswarm/docker.sock";
/// The timeout for all tasks to be created.
const TASKS_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between polls of the tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Measures CPU usage for `seconds` each with and without event streams, and reads each list `trials` times. With
/// `grants`, also measures the cost of authorization.
pub async fn run(testbed: &Testbed, seconds: u64, trials: usize, grants: u16) -> Result<Vec<Figure>> {
    let node = testbed.wait_until_healthy().await?;
    let listener_cpu: Samples = [measure_listener_cpu(testbed, &node, seconds).await?].into_iter().collect();
    create_services(testbed, &node).await?;
    let mut docker = Docker::connect(testbed, &node).await?;
    // Services that have not changed since an earlier list are not translated again.
    let first: Samples = [docker.time_list("/v1.52/services", SERVICES).await?].into_iter().collect();
    let mut services = Samples::default();
    let mut tasks = Samples::default();
    for _ in 0..trials {
        services.push(docker.time_list("/v1.52/services", SERVICES).await?);
        tasks.push(docker.time_list("/v1.52/tasks", SERVICES * REPLICAS).await?);
    }
    let figures = [
        Figure::new("api.first_services_ms", "the first list of 1,000 services", Stat::Median, &first, "ms"),
        Figure::new("api.services_ms", "a list of 1,000 services", Stat::Median, &services, "ms")
            .map(|figure| figure.target("<=20")),
        Figure::new("api.tasks_ms", "a list of 10,000 tasks", Stat::Median, &tasks, "ms")
            .map(|figure| figure.target("<=100")),
        Figure::new(
            "api.listeners_percent",
            "CPU usage for 200 clients that stream one event per second",
            Stat::Max,
            &listener_cpu,
            "%",
        )
        .map(|figure| figure.target("<=2")),
    ];
    let authorization = grants::measure(testbed, &node, grants, trials).await?;
    Ok(figures.into_iter().flatten().chain(authorization).collect())
}

/// A connection of a Docker client.
pub(super) struct Docker(SendRequest<Empty<Bytes>>);

impl Docker {
    pub(super) async fn connect(testbed: &Testbed, node: &str) -> Result<Self> {
        let socket = format!("/proc/{}/root{SOCKET}", testbed.daemon_pid(node)?);
        let stream = UnixStream::connect(&socket).await;
        let stream = stream.with_context(|| format!("cannot connect to the Docker API at {socket}"))?;
        let (sender, connection) =
            handshake(TokioIo::new(stream)).await.context("the HTTP handshake failed")?;
        // The connection closes once its sender and the last response are dropped.
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    pub(super) async fn get(&mut self, path: &str) -> Result<Incoming> {
        self.0.ready().await.context("the connection to the Docker API is closed")?;
        let request = http::Request::get(path).header(HOST, "docker").body(Empty::new())?;
        let response =
            self.0.send_request(request).await.with_context(|| format!("no response to {path}"))?;
        ensure!(response.status().is_success(), "{path} returned {}", response.status());
        Ok(response.into_body())
    }

    /// The milliseconds until a list of `count` objects has arrived.
    async fn time_list(&mut self, path: &str, count: usize) -> Result<f64> {
        let started_at = Instant::now();
        let body = self
            .get(path)
            .await?
            .collect()
            .await
            .with_context(|| format!("cannot read the response to {path}"))?;
        let elapsed_ms = started_at.elapsed().as_secs_f64() * 1e3;
        let list: Vec<IgnoredAny> =
            serde_json::from_slice(&body.to_bytes()).context("the response is not a JSON array")?;
        ensure!(list.len() == count, "{path} lists {} objects, expected {count}", list.len());
        Ok(elapsed_ms)
    }
}

/// Creates the services, and waits until all their tasks exist.
async fn create_services(testbed: &Testbed, node: &str) -> Result<()> {
    let started_at = Instant::now();
    let specs = (0..SERVICES).map(unschedulable_service);
    let create = move |spec: ServiceSpec| async move { testbed.create(node, &spec).await };
    stream::iter(specs).try_for_each_concurrent(CONCURRENCY, create).await?;
    let mut client = testbed.client(node).await?;
    loop {
        let count = client.tasks(pb::ListTasksRequest::default()).await?.tasks.len();
        if count == SERVICES * REPLICAS {
            log_progress(&format!("{count} tasks exist after {:.1} s", started_at.elapsed().as_secs_f64()));
            return Ok(());
        }
        ensure!(
            started_at.elapsed() < TASKS_TIMEOUT,
            "only {count} tasks exist after {} s",
            TASKS_TIMEOUT.as_secs()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A service that no node may run.
fn unschedulable_service(number: usize) -> Result<ServiceSpec> {
    let mut spec = service(&format!("waiting-{number}"), REPLICAS as u32, &[]);
    let unsatisfiable: Constraint = "node.labels.bench==nowhere".parse()?;
    Arc::make_mut(&mut spec.task).placement.constraints.push(unsatisfiable);
    Ok(spec)
}

/// The CPU cost of the clients that stream events, in percent of one CPU.
async fn measure_listener_cpu(testbed: &Testbed, node: &str, seconds: u64) -> Result<f64> {
    let baseline = daemon_cpu_percent(testbed, node, seconds).await?;
    let received = Arc::new(AtomicUsize::new(0));
    let mut listeners = JoinSet::new();
    for _ in 0..LISTENERS {
        let mut docker = Docker::connect(testbed, node).await?;
        let mut events = docker.get("/v1.52/events").await?;
        let received = received.clone();
        listeners.spawn(async move {
            let _connection = docker;
            while let Some(Ok(_)) = events.frame().await {
                received.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let with_listeners = daemon_cpu_percent(testbed, node, seconds).await?;
    let received = received.load(Ordering::Relaxed);
    log_progress(&format!(
        "the daemon uses {baseline:.1}% of a CPU without clients, and {with_listeners:.1}% with {LISTENERS} clients \
         that received {received} events"
    ));
    ensure!(received >= LISTENERS, "the clients received only {received} events");
    Ok((with_listeners - baseline).max(0.0))
}

/// The daemon's CPU usage at one cluster event per second, in percent of one CPU.
async fn daemon_cpu_percent(testbed: &Testbed, node: &str, seconds: u64) -> Result<f64> {
    let mut client = testbed.client(node).await?;
    let started_at = Instant::now();
    let before = usage(testbed.daemon_pid(node)?)?.ticks;
    let mut tick = tokio::time::interval(EVENT_INTERVAL);
    for _ in 0..seconds {
        tick.tick().await;
        let label = ("bench".to_owned(), started_at.elapsed().as_nanos().to_string());
        let request = pb::UpdateNodeRequest {
            node: testbed.id(node)?.into(),
            labels_add: [label].into(),
            ..Default::default()
        };
        client.control.update_node(request).await.context("cannot change a label")?;
    }
    tick.tick().await;
    // A tick is a hundredth of a second on every current Linux.
    Ok((usage(testbed.daemon_pid(node)?)?.ticks - before) as f64 / started_at.elapsed().as_secs_f64())
}
