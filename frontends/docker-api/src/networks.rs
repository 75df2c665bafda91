//! The `/networks` endpoints.

use crate::containers::Containers;
use crate::{Api, Call, Failure, Filters, Reply, pb};
use http::StatusCode;
use rswarm_client::{Client, decode_one, lists};
use rswarm_control::NetworkId;
use rswarm_control::admission::DEFAULT_NETWORK;
use rswarm_control::model::{HOST_NETWORK, Network, PublishedPort, Service, Task, local_name};
use rswarm_control::rules::access::View;
use rswarm_formats::docker::network::network_struct;
use rswarm_formats::docker::value::{Struct, Value};
use rswarm_formats::docker::{get_ignoring_case, read};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tonic::Code;

/// How long removing a network waits for its last tasks to stop, and the interval between attempts.
const TASK_STOP_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn all_networks(view: &View) -> BTreeMap<NetworkId, Network> {
    view.networks().map(|network| (network.id, Network::clone(network))).collect()
}

/// Finds a network by ID, name or ID prefix.
pub(crate) async fn find(client: &mut Client, name: &str) -> Result<Network, Failure> {
    let found = client.networks(&[name.to_owned()]).await?.into_iter().next();
    let missing = || Failure::new(StatusCode::NOT_FOUND, format!("network {name} not found"));
    Ok(decode_one(found.ok_or_else(missing)?)?)
}

pub(crate) async fn list(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let allowed_filters = ["dangling", "driver", "id", "label", "name", "scope", "type"];
    let filters = Filters::read(call.query("filters"), &allowed_filters)?;
    let mut client = api.client();
    let networks = lists::networks(&mut client).await?;
    let names = filters.names()?;
    let dangling = filters.parse_bool("dangling")?;
    filters.validate_one_of("type", &["builtin", "custom"])?;
    let used = if dangling.is_some() { networks_in_use(&mut client).await? } else { BTreeSet::new() };
    let matching = networks.values().filter(|network| {
        passes_filters(&filters, network)
            && names.matches(&network.name)
            && dangling.is_none_or(|dangling| dangling != used.contains(&network.id))
    });
    Ok(Reply::value(&matching.map(render).collect::<Vec<_>>().into()))
}

pub(crate) async fn inspect(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let name = call.path[1].clone();
    let is_verbose = call.query_flag("verbose");
    let mut client = api.client();
    let network = match find(&mut client, &name).await {
        Err(failure) if failure.status == StatusCode::NOT_FOUND && name == HOST_NETWORK => {
            return Ok(Reply::value(&host_network().into()));
        }
        found => found?,
    };
    let mut view = render(&network);
    view.set("Containers", Containers::fetch(&mut client).await?.endpoints_on_network(&network));
    if !is_verbose {
        return Ok(Reply::value(&view.into()));
    }
    let services = lists::services(&mut client).await?;
    let tasks = lists::tasks(client, &[], &[]).await?;
    Ok(Reply::value(&view.with("Services", services_json(&network, &services, &tasks)).into()))
}

pub(crate) async fn create(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let json = call.read_json().await?;
    let (spec, notes) = read::parse_network(&json)?;
    // Reject Compose's bridge network early: the standalone containers that Compose creates next would fail anyway.
    if spec.labels.contains_key("com.docker.compose.network")
        && get_ignoring_case(&json, "Driver") != "overlay"
    {
        return crate::containers::reject_standalone();
    }
    let request = pb::CreateNetworkRequest::from(&spec);
    let created = api.client().control.create_network(request).await?.into_inner();
    let warning = notes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    Ok(Reply::json(&json!({ "Id": created.id, "Warning": warning })).status(StatusCode::CREATED))
}

/// Removes a network once its last tasks have stopped: `docker stack rm` removes services first, but does not wait for
/// their tasks.
pub(crate) async fn remove(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let mut client = api.client();
    let network = find(&mut client, &call.path[1]).await?;
    let until = Instant::now() + TASK_STOP_TIMEOUT;
    loop {
        let request = pb::RemoveNetworkRequest { network: network.id.to_string() };
        let Err(status) = client.control.remove_network(request).await else {
            return Ok(Reply::empty(StatusCode::NO_CONTENT));
        };
        let may_change = status.code() == Code::FailedPrecondition && Instant::now() < until;
        if !may_change || is_still_needed(&mut client, &network).await? {
            return Err(status.into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Whether a network is in use by anything other than tasks that are stopping.
async fn is_still_needed(client: &mut Client, network: &Network) -> Result<bool, Failure> {
    let services = lists::services(client).await?;
    let is_joined = services.iter().any(|service| service.spec.task.networks.contains(&network.id));
    Ok(is_joined || local_name(&network.name) == DEFAULT_NETWORK)
}

pub(crate) async fn prune(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["label", "label!", "until"])?;
    let until_ms = filters.until_ms()?;
    let mut client = api.client();
    let networks = lists::networks(&mut client).await?;
    let used = networks_in_use(&mut client).await?;
    let mut removed = Vec::new();
    for network in networks.into_values() {
        // Skip names that contain `/`: those networks belong to other namespaces.
        let is_unused =
            network.name != DEFAULT_NETWORK && !network.name.contains('/') && !used.contains(&network.id);
        let is_old = until_ms.is_none_or(|until_ms| network.meta.created_at.0 < until_ms);
        if !is_unused || !is_old || !filters.selects_for_pruning(&network.labels) {
            continue;
        }
        let request = pb::RemoveNetworkRequest { network: network.id.to_string() };
        match client.control.remove_network(request).await {
            Ok(_) => removed.push(network.name),
            // A concurrent request attached a service or removed the network.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(Reply::json(&json!({ "NetworksDeleted": removed })))
}

/// Rejects the network `connect` and `disconnect` requests.
pub(crate) async fn reject_connect(_: &Api, _: &mut Call) -> Result<Reply, Failure> {
    Err(Failure::unsupported(
        "cannot change the networks of a running container; change its service's networks with \
         `docker service update --network-add` or `--network-rm`, or name them in `rswarm run --network`",
    ))
}

/// The networks that services or tasks use.
async fn networks_in_use(client: &mut Client) -> Result<BTreeSet<NetworkId>, Failure> {
    let services = lists::services(client).await?;
    let tasks = lists::tasks(client.clone(), &[], &[]).await?;
    let service_networks = services.iter().flat_map(|service| service.spec.task.networks.iter().copied());
    let task_addresses = tasks.iter().filter(|task| task.is_live()).flat_map(|task| &task.addresses);
    Ok(service_networks.chain(task_addresses.map(|(network, _)| *network)).collect())
}

fn passes_filters(filters: &Filters, network: &Network) -> bool {
    let kind = if local_name(&network.name) == DEFAULT_NETWORK { "builtin" } else { "custom" };
    filters.passes("id", |id| network.id.to_string().contains(id))
        && filters.passes("driver", |driver| driver == "overlay")
        && filters.passes("scope", |scope| scope == "swarm")
        && filters.passes("type", |filter| filter == kind)
        && filters.matches_object_labels(&network.name, &network.labels)
}

/// Renders a network with the extra keys that only API clients expect.
fn render(network: &Network) -> Struct {
    let mut view = network_struct(network);
    if let Some(Value::Map(options)) = view.get("Options") {
        let mut options = options.clone();
        // Always report `encrypted`, because declarative tools recreate the network if an option that they requested is
        // missing.
        options.insert("encrypted".to_owned(), "".into());
        view.set("Options", Value::Map(options));
    }
    view.with("EnableIPv4", true)
        .with("ConfigOnly", false)
        .with("ConfigFrom", Struct::new("ConfigReference").with("Network", ""))
        .with("Containers", Struct::new("Containers"))
}

/// The host network. Clients look it up before they use it in a service.
fn host_network() -> Struct {
    Struct::new("Network")
        .with("Name", HOST_NETWORK)
        .with("Id", HOST_NETWORK)
        .with("Scope", "swarm")
        .with("Driver", "host")
        .with("IPAM", Struct::new("IPAM").with("Driver", "default").with("Config", Vec::<Struct>::new()))
        .with("Options", Struct::new("Options"))
        .with("Labels", Struct::new("Labels"))
        .with("Containers", Struct::new("Containers"))
}

/// The services on a network by name, with their tasks.
fn services_json(network: &Network, services: &[Service], tasks: &[Task]) -> Value {
    let port = |port: &PublishedPort| format!("Target: {}, Publish: {}", port.target, port.published);
    let member = |task: &Task| {
        let (_, at) = task.addresses.iter().find(|(id, _)| *id == network.id).filter(|_| task.is_live())?;
        let task = Struct::new("Task").with("Name", task.name()).with("EndpointID", task.id.to_string());
        Some(task.with("EndpointIP", at.to_string()).with("Info", Struct::new("Info")))
    };
    let attached_services =
        services.iter().filter(|service| service.spec.task.networks.contains(&network.id));
    let view = |service: &Service| {
        let tasks = tasks.iter().filter(|task| task.service == service.id);
        let vip = service.endpoint.vips.get(&network.id).map(ToString::to_string);
        let view = Struct::new("ServiceInfo")
            .with("VIP", vip.unwrap_or_default())
            .with("Ports", service.endpoint.ports.iter().map(port).collect::<Vec<_>>())
            .with("LocalLBIndex", 0_u32)
            .with("Tasks", tasks.filter_map(member).collect::<Vec<_>>());
        (service.spec.name.clone(), Value::from(view))
    };
    Value::Map(attached_services.map(view).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{Labels, Meta};
    use std::net::Ipv4Addr;

    #[test]
    fn networks_are_filtered_and_have_the_keys_that_clients_expect() {
        let network = Network {
            id: NetworkId(6),
            meta: Meta::default(),
            name: "demo_front".into(),
            vni: 4096,
            subnet: "10.0.1.0/24".parse().expect("a subnet"),
            gateway: Ipv4Addr::new(10, 0, 1, 1),
            mtu: 1400,
            labels: Labels::from([("a".to_owned(), "b".to_owned())]),
            attachable: true,
            internal: false,
            isolated: false,
            declaration: None,
            ip_range: None,
            offered_to: Default::default(),
            shared_with: Default::default(),
        };
        let passes = |text: &str| {
            let known = ["name", "scope", "type", "driver", "label"];
            passes_filters(&Filters::read(text, &known).expect("a filter"), &network)
        };
        assert!(passes(r#"{"name":["front"],"scope":{"swarm":true},"type":["custom"],"label":["a=b"]}"#));
        assert!(!passes(r#"{"driver":["bridge"]}"#) && !passes(r#"{"type":["builtin"]}"#));
        let json = Value::from(render(&network)).to_json();
        assert!(json.contains(r#""encrypted":"""#) && json.contains(r#""vni":"4096""#), "{json}");
        assert!(json.contains(r#""Containers":{}"#) && json.contains(r#""Subnet":"10.0.1.0/24""#), "{json}");
    }
}
