//! Renders tasks in Docker's JSON.

use super::container_id::container_id;
use super::network::{address, render_attached};
use super::service::{self, render_published_port};
use super::value::{Struct, Value};
use rswarm_control::NetworkId;
use rswarm_control::model::{
    Desired, EndpointSpec, Labels, Network, Observed, PortMode, Service, Slot, Task,
};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Renders a task in Docker's JSON. The task's service and networks may no longer exist.
pub fn render_task(task: &Task, service: Option<&Service>, networks: &BTreeMap<NetworkId, Network>) -> Value {
    render_task_with(task, service, render_spec(task, service), networks, render_attached)
}

/// Renders a task's spec. Its network aliases come from its service's endpoint.
pub(super) fn render_spec(task: &Task, service: Option<&Service>) -> Struct {
    let defaults = EndpointSpec::default();
    service::render_task_spec(&task.spec, service.map_or(&defaults, |service| &service.spec.endpoint))
}

/// Renders a task with the given spec, using the given function for its networks.
pub(super) fn render_task_with(
    task: &Task,
    service: Option<&Service>,
    spec: Struct,
    networks: &BTreeMap<NetworkId, Network>,
    joined: impl Fn(&Network) -> Struct,
) -> Value {
    let slot = match task.slot {
        Slot::Replica(number) => number,
        Slot::Node(_) => 0,
    };
    let attachment = |(id, at): &(NetworkId, Ipv4Addr)| {
        let network = networks.get(id);
        let unknown = || Struct::new("Network").with("ID", id.to_string());
        Struct::new("NetworkAttachment")
            .with("Network", network.map_or_else(unknown, &joined))
            .with("Addresses", vec![address(*at, network)])
    };
    let is_job = service.is_some_and(|service| service.spec.mode.is_job());
    super::base_object("Task", task.id, &task.meta)
        .with("Labels", &Labels::new())
        .with("Spec", spec)
        .with("ServiceID", task.service.to_string())
        .with_nonempty("Slot", slot)
        .with_nonempty("NodeID", task.node.map(|node| node.to_string()))
        .with("Status", status(task, service))
        .with("DesiredState", desired_state(task))
        .with_nonempty("NetworksAttachments", task.addresses.iter().map(attachment).collect::<Vec<_>>())
        .with_nonempty("GenericResources", render_generic_resources(task))
        .with_nonempty(
            "JobIteration",
            is_job.then(|| Struct::new("Version").with("Index", task.spec_version)),
        )
        .into()
}

/// Docker's name for a task's desired state. A terminated task is never reported as `running`, because it will not run
/// again, even if no other task replaces it.
pub fn desired_state(task: &Task) -> &'static str {
    match task.desired {
        Desired::Running if task.observed == Observed::Completed => "complete",
        Desired::Running if !task.is_live() => "shutdown",
        Desired::Running => "running",
        Desired::Ready => "ready",
        Desired::Shutdown => "shutdown",
        Desired::Remove => "remove",
    }
}

/// Docker's name for a task's observed state.
pub fn state(observed: Observed) -> &'static str {
    match observed {
        Observed::Completed => "complete",
        other => other.word(),
    }
}

fn status(task: &Task, service: Option<&Service>) -> Struct {
    let has_container = task.observed >= Observed::Ready && task.observed != Observed::Rejected;
    let container = || {
        Struct::new("ContainerStatus")
            .with("ContainerID", container_id(task.id))
            .with("PID", task.status.pid.unwrap_or(0))
            .with("ExitCode", task.status.exit_code.unwrap_or(0))
    };
    // List only host-mode ports, because ingress ports belong to the service rather than the task.
    let ports = service.filter(|_| task.observed == Observed::Running).map(|service| &service.endpoint.ports);
    let ports = ports.into_iter().flatten().filter(|port| port.mode == PortMode::Host);
    let state = state(task.observed);
    let message = if task.status.message.is_empty() { state } else { &task.status.message };
    let containers = task.container_statuses().enumerate().map(|(index, (spec, status))| {
        Struct::new("ContainerStatus")
            .with("Name", &spec.name)
            .with("ContainerID", super::container_id::from_container(task.id.container(index)))
            .with("State", status.state.word())
            .with("Ready", status.ready)
            .with("RestartCount", status.restarts)
            .with("ExitCode", status.exit_code.unwrap_or(0))
            .with_nonempty("LastExit", crate::terminal::escape(&status.last_exit))
    });
    Struct::new("TaskStatus")
        .with("Timestamp", Value::time_ms(task.status.at.0))
        .with("State", state)
        .with("Message", crate::terminal::escape(message))
        .with_nonempty("Err", crate::terminal::escape(&error(task)))
        .with_nonempty("ContainerStatus", has_container.then(container))
        .with_nonempty("Containers", containers.collect::<Vec<_>>())
        .with(
            "PortStatus",
            Struct::new("PortStatus")
                .with_nonempty("Ports", ports.map(render_published_port).collect::<Vec<_>>()),
        )
}

/// The task's error, or the reason why it is pending.
fn error(task: &Task) -> String {
    match (task.status.error.as_str(), task.status.exit_code) {
        ("", _) if task.is_live() => task.note.clone(),
        ("", Some(code)) if code != 0 && task.observed == Observed::Failed => {
            format!("task: non-zero exit ({code})")
        }
        (error, _) => error.to_owned(),
    }
}

/// A task's generic resources: its named resources, and counts of the discrete ones.
fn render_generic_resources(task: &Task) -> Vec<Struct> {
    let resource = |variant: &'static str, kind: &String, value: Value| {
        let amount = Struct::new(variant).with("Kind", kind).with("Value", value);
        Struct::new("GenericResource").with(variant, amount)
    };
    let named = task.claims.iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name)));
    let named = named.map(|(kind, name)| resource("NamedResourceSpec", kind, name.into()));
    let discrete = task.spec.resources.generic.iter().filter(|(kind, _)| !task.claims.contains_key(*kind));
    let discrete = discrete.map(|(kind, count)| resource("DiscreteResourceSpec", kind, (*count).into()));
    named.chain(discrete).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{ContainerSpec, Meta, ResourceClaims, TaskSpec, TaskStatus};
    use rswarm_control::{NodeId, ServiceId, TaskId, Timestamp};
    use std::sync::Arc;

    fn sample(desired: Desired, observed: Observed) -> Task {
        Task {
            id: TaskId(1),
            meta: Meta::default(),
            service: ServiceId(2),
            service_name: "web".into(),
            slot: Slot::Replica(3),
            spec: Arc::new(TaskSpec { containers: vec![ContainerSpec::new("nginx")], ..TaskSpec::default() }),
            spec_version: 4,
            node: Some(NodeId(5)),
            desired,
            observed,
            status: TaskStatus { at: Timestamp(1_795_216_027_564), ..TaskStatus::default() },
            addresses: vec![(NetworkId(6), Ipv4Addr::new(10, 0, 1, 3)), (NetworkId(7), Ipv4Addr::LOCALHOST)],
            claims: ResourceClaims::from([("gpu".to_owned(), ["gpu1".to_owned()].into())]),
            note: String::new(),
            start_at: Timestamp::default(),
            restarts: 0,
            failures: 0,
            history: Vec::new(),
        }
    }

    fn task_json(sample: &Task) -> serde_json::Value {
        let network = Network {
            id: NetworkId(6),
            meta: Meta::default(),
            name: "front".into(),
            vni: 4096,
            subnet: "10.0.1.0/24".parse().expect("a subnet"),
            gateway: Ipv4Addr::new(10, 0, 1, 1),
            mtu: 1400,
            labels: Labels::new(),
            attachable: false,
            internal: false,
            isolated: false,
            declaration: None,
            ip_range: None,
            offered_to: Default::default(),
            shared_with: Default::default(),
        };
        let networks = BTreeMap::from([(network.id, network)]);
        serde_json::from_str(&render_task(sample, None, &networks).to_json()).expect("it is JSON")
    }

    #[test]
    fn a_running_task_has_a_container_and_addresses_with_a_mask() {
        let json = task_json(&sample(Desired::Running, Observed::Running));
        assert_eq!(json["ServiceID"], "0000000000002");
        assert_eq!(json["Slot"], 3);
        assert_eq!(json["Status"]["State"], "running");
        assert_eq!(json["Status"]["Timestamp"], "2026-11-20T23:07:07.564Z");
        assert_eq!(json["Status"]["ContainerStatus"]["ContainerID"], container_id(TaskId(1)));
        let networks = &json["NetworksAttachments"];
        assert_eq!(networks[0]["Network"]["Spec"]["Name"], "front");
        assert_eq!(networks[0]["Addresses"][0], "10.0.1.3/24");
        assert_eq!(networks[1]["Addresses"][0], "127.0.0.1/32", "its network is gone");
        assert_eq!(json["GenericResources"][0]["NamedResourceSpec"]["Value"], "gpu1");
    }

    #[test]
    fn states_have_dockers_names() {
        let states = |desired, observed| {
            let json = task_json(&sample(desired, observed));
            let state = |json: &serde_json::Value| json.as_str().expect("a text").to_owned();
            (state(&json["DesiredState"]), state(&json["Status"]["State"]))
        };
        assert_eq!(
            states(Desired::Running, Observed::Completed),
            ("complete".to_owned(), "complete".to_owned())
        );
        assert_eq!(states(Desired::Running, Observed::Failed), ("shutdown".to_owned(), "failed".to_owned()));
        assert_eq!(states(Desired::Ready, Observed::Pending), ("ready".to_owned(), "pending".to_owned()));
    }

    #[test]
    fn a_task_says_why_it_waits_or_failed() {
        let mut waiting = sample(Desired::Running, Observed::Pending);
        waiting.note = "no suitable node".into();
        let json = task_json(&waiting);
        assert_eq!(json["Status"]["Err"], "no suitable node");
        assert!(json["Status"].get("ContainerStatus").is_none());
        let mut failed = sample(Desired::Shutdown, Observed::Failed);
        failed.status.exit_code = Some(3);
        let json = task_json(&failed);
        assert_eq!(json["Status"]["Err"], "task: non-zero exit (3)");
        assert_eq!(json["Status"]["ContainerStatus"]["ExitCode"], 3);
    }
}
