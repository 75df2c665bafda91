//! List calls that scale to thousands of objects. The daemon omits fields that Docker clients never see.

use crate::{Client, Result, decode_all, decode_one, pb};
use rswarm_control::model::{Network, Node, Role, Service, Task};
use rswarm_control::{NetworkId, NodeId, ServiceId};
use rswarm_formats::docker::node::Manager;
use rswarm_proto::convert::Tasks;
use std::collections::BTreeMap;

/// All services without their earlier specs.
pub async fn services(client: &mut Client) -> Result<Vec<Service>> {
    let request = pb::ListServicesRequest { previous_max: Some(0), ..Default::default() };
    decode_all(client.control.list_services(request).await?.into_inner().services)
}

/// The named services, or all services, with only the fields needed to render their tasks. Task specs are empty unless
/// requested.
pub async fn fetch_task_services(
    mut client: Client,
    services: &[String],
    with_specs: bool,
) -> Result<BTreeMap<ServiceId, Service>> {
    let services = services.to_vec();
    let without_tasks = !with_specs;
    let request = pb::ListServicesRequest { services, previous_max: Some(0), without_tasks };
    let services: Vec<Service> =
        decode_all(client.control.list_services(request).await?.into_inner().services)?;
    Ok(services.into_iter().map(|service| (service.id, service)).collect())
}

/// Removes the services that represent cron job runs from a service list.
pub fn remove_cron_runs(list: &mut pb::ListServicesResponse) {
    let mut services = list.services.iter();
    list.statuses.retain(|_| services.next().is_some_and(|service| service.run_of.is_none()));
    list.services.retain(|service| service.run_of.is_none());
}

/// All nodes.
pub async fn nodes(client: &mut Client) -> Result<BTreeMap<NodeId, Node>> {
    let response = client.control.list_nodes(pb::ListNodesRequest {}).await?.into_inner();
    let nodes: Vec<Node> = decode_all(response.nodes)?;
    Ok(nodes.into_iter().map(|node| (node.id, node)).collect())
}

/// The tasks of these services on these nodes, without their histories. An empty list of names matches all.
pub async fn tasks(mut client: Client, services: &[String], nodes: &[String]) -> Result<Vec<Task>> {
    let services = services.to_vec();
    let nodes = nodes.to_vec();
    let request = pb::ListTasksRequest { services, nodes, brief: true, ..Default::default() };
    let Tasks(tasks) = decode_one(client.tasks(request).await?.tasks)?;
    Ok(tasks)
}

/// All networks.
pub async fn networks(client: &mut Client) -> Result<BTreeMap<NetworkId, Network>> {
    let networks: Vec<Network> = decode_all(client.networks(&[]).await?)?;
    Ok(networks.into_iter().map(|network| (network.id, network)).collect())
}

/// A manager's status according to the node list; `None` for a worker without a vote.
pub fn manager_status(node: &Node, list: &pb::ListNodesResponse) -> Option<Manager> {
    let id = node.id.to_string();
    let leader = id == list.leader_id;
    let reachable = leader || list.reachable_managers.contains(&id);
    (node.role == Role::Manager || list.demoted_voters.contains(&id)).then_some(Manager { leader, reachable })
}
