//! Prometheus HTTP service discovery for nodes, and for tasks that expose metrics.
//!
//! The labels match those that Prometheus derives from Docker's API, so existing `relabel_configs` work unchanged.
//! [`scrape`] decides which tasks are targets, and at which address.

mod labels;
#[cfg(test)]
mod tests;

use crate::Metrics;
use labels::Labels;
use rswarm_client::Error;
use rswarm_client::decode_all;
use rswarm_client::lists::{self, manager_status};
use rswarm_control::model::{Network, Node, Service, Task};
use rswarm_control::{NetworkId, NodeId, ServiceId, rules::scrape};
use rswarm_formats::docker::value::{Struct, Value};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

/// The default port for node metrics.
pub const NODE_PORT: u16 = 9323;
/// The time limit for the managers to respond. After a failure, Prometheus keeps its targets and retries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The services that expose metrics, with their tasks.
#[derive(Default)]
pub(super) struct ScrapeTargets {
    services: BTreeMap<ServiceId, Service>,
    tasks: Vec<Task>,
    nodes: BTreeMap<NodeId, Node>,
    networks: BTreeMap<NetworkId, Network>,
}

/// The nodes, with the state of the managers.
pub(super) struct Nodes {
    all: Vec<Node>,
    managers: pb::ListNodesResponse,
}

/// Returns the tasks that expose metrics, at addresses that the client can reach.
pub async fn tasks(
    metrics: &Metrics,
    client: Option<IpAddr>,
) -> Result<impl Iterator<Item = Value> + Send + use<>, Error> {
    let scraped = metrics.scrape_targets.get(with_timeout(ScrapeTargets::fetch(metrics))).await?;
    let indexes = 0..scraped.tasks.len();
    Ok(indexes.filter_map(move |at| scraped.target_group(&scraped.tasks[at], client)))
}

/// Returns all nodes. Their metrics are expected on `port`.
pub async fn nodes(
    metrics: &Metrics,
    port: u16,
) -> Result<impl Iterator<Item = Value> + Send + use<>, Error> {
    let nodes = metrics.nodes.get(with_timeout(Nodes::fetch(metrics))).await?;
    let indexes = 0..nodes.all.len();
    Ok(indexes.filter_map(move |at| nodes.target_group(&nodes.all[at], port)))
}

async fn with_timeout<T>(query: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let timed_out = || Error::new(tonic::Code::Unavailable, "timed out waiting for the managers");
    timeout(QUERY_TIMEOUT, query).await.map_err(|_| timed_out())?
}

impl ScrapeTargets {
    async fn fetch(metrics: &Metrics) -> Result<Self, Error> {
        let mut client = metrics.client().await?;
        let mut services = lists::fetch_task_services(client.clone(), &[], false).await?;
        services.retain(|_, service| scrape::port(service).is_some());
        if services.is_empty() {
            // Return early: an empty name filter would list the tasks of all services.
            return Ok(Self::default());
        }
        let names: Vec<String> = services.keys().map(ToString::to_string).collect();
        let mut other = client.clone();
        let (tasks, nodes, networks) = tokio::join!(
            lists::tasks(client.clone(), &names, &[]),
            lists::nodes(&mut other),
            lists::networks(&mut client),
        );
        Ok(Self { services, tasks: tasks?, nodes: nodes?, networks: networks? })
    }

    /// The target group of a task, if it currently exposes metrics.
    fn target_group(&self, task: &Task, client: Option<IpAddr>) -> Option<Value> {
        let service = self.services.get(&task.service)?;
        let node = task.node.and_then(|node| self.nodes.get(&node));
        let target = scrape::scrape_target(service, task, node, &self.networks, client)?;
        let mut labels = Labels::default().with_service(service).with_task(task);
        if let Some(node) = node {
            labels = labels.with_node(node);
        }
        if let Some(network) = target.network.and_then(|network| self.networks.get(&network)) {
            labels = labels.with_network(network);
        }
        Some(single_target_group(target.addr, labels))
    }
}

impl Nodes {
    async fn fetch(metrics: &Metrics) -> Result<Self, Error> {
        let mut client = metrics.client().await?;
        let mut response = client.control.list_nodes(pb::ListNodesRequest {}).await?.into_inner();
        Ok(Self { all: decode_all(std::mem::take(&mut response.nodes))?, managers: response })
    }

    fn target_group(&self, node: &Node, port: u16) -> Option<Value> {
        let addr: SocketAddr = node.addr.parse().ok()?;
        let labels = Labels::default().with_node_target(node, manager_status(node, &self.managers));
        Some(single_target_group(SocketAddr::new(addr.ip(), port), labels))
    }
}

/// A target group with a single target, because no two targets have the same labels.
fn single_target_group(addr: SocketAddr, labels: Labels) -> Value {
    Struct::new("TargetGroup").with("targets", vec![addr.to_string()]).with("labels", labels).into()
}
