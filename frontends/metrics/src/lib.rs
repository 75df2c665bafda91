//! Prometheus metrics for this node, its containers and its cluster. They use the names that existing dashboards
//! expect, plus some that are specific to rswarm.
//!
//! Metrics are only collected on request. Each node reports its own metrics, and the leader also reports cluster
//! metrics, which other nodes serve only as the subset `cluster`. This crate deliberately keeps no history.

mod autoscale;
mod cluster;
mod containers;
pub mod discovery;
mod gateway;
mod listen;
mod machine;
mod namespaces;
mod otlp;
mod schedules;
mod syncs;
#[cfg(test)]
mod tests;
mod text;
mod ttl_cache;
mod versions;

pub use listen::serve_metrics;
pub use otlp::{OtlpEndpoint, export_otlp};

use cluster::Cluster;
use machine::Machine;
use rswarm_client::{Client, Container, Error};
use rswarm_proto::v1 as pb;
use rswarm_system::wall_clock::now_ms;
use std::path::PathBuf;
use std::time::Duration;
use text::{Format, MetricSubset, TextEncoder};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tonic::Code;
use ttl_cache::TtlCache;

/// The timeout for listing the cluster's objects. Without a quorum the leader may not respond, and the other metrics
/// are still useful.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a scrape of only the cluster metrics waits for a leader: half of Prometheus's default scrape timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The metrics of one daemon, with a short-lived cache for the clients of one socket or port.
#[derive(Default)]
pub struct Metrics {
    socket: PathBuf,
    client: OnceCell<Client>,
    snapshot: TtlCache<MetricsSnapshot>,
    cluster: TtlCache<Option<Cluster>>,
    scrape_targets: TtlCache<discovery::ScrapeTargets>,
    nodes: TtlCache<discovery::Nodes>,
}

/// A snapshot of the data from the daemon and the kernel.
struct MetricsSnapshot {
    now_ms: u64,
    status: pb::StatusResponse,
    containers: Containers,
    machine: Machine,
    /// The cluster's objects; only set on the leader.
    cluster: Option<Cluster>,
}

/// A node's containers, with their resource usage.
struct Containers {
    all: Vec<Container>,
    node: String,
    hostname: String,
    /// The requests that the node's gateway has served.
    http: pb::HttpCounts,
    namespace_usage: std::collections::BTreeMap<String, pb::NamespaceUse>,
}

impl Metrics {
    /// Creates a collector for the daemon that listens on `socket`.
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, ..Self::default() }
    }

    /// Creates a collector that sees only what this client has permission to read.
    pub fn with_client(client: Client) -> Self {
        Self { client: OnceCell::new_with(Some(client)), ..Self::default() }
    }

    /// Renders the metrics in the format that the `accept` header asks for, and returns the content type and body
    /// chunks. `part` can select a subset.
    pub async fn scrape(&self, accept: &str, part: &str) -> Result<(&'static str, Vec<String>), Error> {
        let invalid = || {
            Error::new(
                Code::InvalidArgument,
                "invalid part: must be `containers`, `node`, `local` or `cluster`",
            )
        };
        let part = MetricSubset::from_name(part).ok_or_else(invalid)?;
        let format = Format::from_accept_header(accept);
        if part == MetricSubset::Cluster {
            let cluster = self.cluster.get(Box::pin(fetch_from_managers(self.client().await?))).await?;
            return Ok((format.content_type(), write_cluster(Option::as_ref(&cluster), format, now_ms())));
        }
        let snapshot = self.snapshot.get(MetricsSnapshot::collect(self)).await?;
        Ok((format.content_type(), snapshot.write(format, part)))
    }

    async fn client(&self) -> Result<Client, Error> {
        Ok(self.client.get_or_try_init(|| rswarm_client::connect_or_masked(&self.socket)).await?.clone())
    }
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl Containers {
    async fn measure(client: &mut Client) -> Result<Self, Error> {
        let request = pb::ListContainersRequest { usage: true, without_pressure: true, ..Default::default() };
        Self::read(client.containers.list_containers(request).await?.into_inner())
    }

    fn read(response: pb::ListContainersResponse) -> Result<Self, Error> {
        let pb::ListContainersResponse { containers, node, hostname, http, namespace_usage, .. } = response;
        let all = containers.into_iter().map(Container::new).collect::<Result<_, _>>()?;
        Ok(Self { all, node, hostname, http: http.unwrap_or_default(), namespace_usage })
    }
}

impl MetricsSnapshot {
    async fn collect(metrics: &Metrics) -> Result<Self, Error> {
        let mut client = metrics.client().await?;
        let status = client.brief_status().await?;
        let mut other = client.clone();
        let cluster =
            async { if cluster::is_leader(&status) { fetch_cluster(&mut other).await } else { None } };
        let machine = tokio::task::spawn_blocking(Machine::measure);
        let (containers, machine, cluster) = tokio::join!(Containers::measure(&mut client), machine, cluster);
        let machine = machine.map_err(|_| Error::new(Code::Internal, "cannot collect host metrics"))?;
        Ok(Self { now_ms: now_ms(), status, containers: containers?, machine, cluster })
    }

    /// Renders the exposition text in chunks.
    fn write(&self, format: Format, part: MetricSubset) -> Vec<String> {
        let mut text = TextEncoder::new(format, part);
        let hostname = &self.containers.hostname;
        containers::add(&mut text, &self.containers, &self.machine, self.now_ms);
        self.machine.add(&mut text, hostname, self.now_ms);
        versions::add(&mut text, &self.status, &self.machine);
        cluster::add_membership_metrics(&mut text, &self.status, hostname);
        gateway::add(&mut text, &self.containers.http);
        namespaces::add_usage(&mut text, &self.containers.namespace_usage);
        if let Some(cluster) = self.cluster.as_ref().filter(|_| part == MetricSubset::All) {
            cluster.add(&mut text, self.now_ms);
        }
        text.finish()
    }
}

async fn fetch_cluster(client: &mut Client) -> Option<Cluster> {
    let requested = async {
        let status = client.status_without_headroom().await?;
        list_objects(client, status).await
    };
    match timeout(CLUSTER_TIMEOUT, requested).await {
        Ok(Ok(cluster)) => Some(cluster),
        Ok(Err(error)) => {
            tracing::debug!(%error, "omitting cluster metrics");
            None
        }
        Err(_) => {
            tracing::debug!("omitting cluster metrics: timed out waiting for the leader");
            None
        }
    }
}

/// Reads the cluster's state through any node. Returns `None` if no leader is reachable.
async fn fetch_from_managers(mut client: Client) -> Result<Option<Cluster>, Error> {
    let nodes =
        match timeout(LEADER_TIMEOUT, client.control.list_nodes(pb::ListNodesRequest::default())).await {
            Ok(Ok(response)) => response.into_inner().nodes,
            Ok(Err(status)) if status.code() != Code::Unavailable => return Err(status.into()),
            Ok(Err(_)) | Err(_) => return Ok(None),
        };
    let problem_counts =
        client.control.count_problems(pb::CountProblemsRequest {}).await?.into_inner().counts;
    let status = pb::StatusResponse { nodes, problem_counts, ..Default::default() };
    list_objects(&mut client, status).await.map(Some)
}

async fn list_objects(client: &mut Client, status: pb::StatusResponse) -> Result<Cluster, Error> {
    let services = pb::ListServicesRequest { without_tasks: true, ..Default::default() };
    let mut services = client.control.list_services(services).await?.into_inner();
    // Exclude cron job runs: each has a unique service name, which would create new time series.
    rswarm_client::lists::remove_cron_runs(&mut services);
    let tasks = pb::ListTasksRequest { brief: true, ..Default::default() };
    let tasks = client.tasks(tasks).await?.tasks;
    let syncs = client.git_syncs("").await?;
    let cron_jobs = client.cron_jobs().await?;
    let backups = client.backup_policies().await?;
    let namespaces = client.namespaces.list_namespaces(pb::ListNamespacesRequest::default()).await?;
    let namespaces = namespaces.into_inner().namespaces;
    Ok(Cluster { status, services, tasks, syncs, cron_jobs, backups, namespaces })
}

/// Renders only the cluster-wide metrics. `cluster` is `None` if no leader is reachable.
fn write_cluster(cluster: Option<&Cluster>, format: Format, now_ms: u64) -> Vec<String> {
    let mut text = TextEncoder::new(format, MetricSubset::Cluster);
    match cluster {
        Some(cluster) => cluster.add(&mut text, now_ms),
        None => cluster::add_has_leader(&mut text, false),
    }
    text.finish()
}
