//! Containers in Docker's JSON.

use super::list::health_name;
use super::ports::Ports;
use super::{Container, Containers, Image};
use crate::timestamp::now_ms;
use rswarm_control::model::{ContainerSpec, Mount, Propagation};
use rswarm_control::rules::template::Placeholders;
use rswarm_formats::short::humanize_duration;
use rswarm_proto::v1::Health;
use rswarm_proto::v1::container::State;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

pub(super) struct View<'a> {
    pub(super) containers: &'a Containers,
    pub(super) images: &'a BTreeMap<String, Image>,
}

/// A container's entrypoint and arguments.
pub(super) struct Command {
    pub(super) entrypoint: Vec<String>,
    pub(super) args: Vec<String>,
}

impl View<'_> {
    pub(super) fn list_json(&self, container: &Container) -> Json {
        let image = self.image(container);
        let Command { entrypoint, args } = container.command(image);
        let summary = json!({
            "Id": container.id,
            "Names": [format!("/{}", container.name())],
            "Image": container.spec().map(ContainerSpec::pinned_image).unwrap_or_default(),
            "ImageID": image.map_or("", |image| image.id.as_str()),
            "Command": format_command_line(&[entrypoint, args].concat()),
            "Created": container.created_at_ms() / 1000,
            "Ports": Ports::from_container(container, image).list_json(),
            "Labels": container.labels(&self.containers.node),
            "State": container.status_name(),
            "Status": container.status_text(now_ms()),
            "HostConfig": { "NetworkMode": container.network_mode() },
            "NetworkSettings": { "Networks": self.networks(container) },
            "Mounts": self.mounts(container),
        });
        self.with_sizes(container, summary)
    }

    /// Adds the sizes of a container, if they were measured.
    pub(super) fn with_sizes(&self, container: &Container, mut json: Json) -> Json {
        if let Some(bytes) = container.state.layer_bytes {
            json["SizeRw"] = bytes.into();
            json["SizeRootFs"] =
                bytes.saturating_add(self.image(container).map_or(0, |it| it.size_bytes)).into();
        }
        json
    }

    pub(super) fn image(&self, container: &Container) -> Option<&Image> {
        self.images.get(&container.spec()?.pinned_image())
    }

    /// The container's addresses, by the names of their networks.
    pub(super) fn networks(&self, container: &Container) -> Json {
        let rendered = container.networks(self.containers).into_iter().map(|(id, name, address)| {
            let network = self.containers.networks.values().find(|network| network.id.to_string() == id);
            let endpoint = json!({
                "IPAMConfig": { "IPv4Address": address },
                "Links": null,
                "Aliases": null,
                "DriverOpts": null,
                "NetworkID": id,
                "EndpointID": "",
                "Gateway": network.map(|network| network.gateway.to_string()).unwrap_or_default(),
                "IPAddress": address,
                "IPPrefixLen": network.map_or(0, |network| network.subnet.prefix_len()),
                "IPv6Gateway": "",
                "GlobalIPv6Address": "",
                "GlobalIPv6PrefixLen": 0,
                "MacAddress": "",
            });
            (name, endpoint)
        });
        let mut rendered: Map<String, Json> = rendered.collect();
        if container.network_mode() == "host" {
            rendered.insert("host".into(), json!({ "NetworkID": "host" }));
        }
        Json::Object(rendered)
    }

    pub(super) fn mounts(&self, container: &Container) -> Json {
        let Some((task, spec)) = container.task.as_ref().zip(container.spec()) else { return json!([]) };
        let placeholders = Placeholders::new(task, &self.containers.node, &self.containers.hostname);
        spec.mounts.iter().map(|mount| mount_json(mount, &placeholders)).collect()
    }

    /// The container's environment variables: the image's, followed by the spec's.
    pub(super) fn env(&self, container: &Container) -> Vec<String> {
        let image = self.image(container).map(|image| string_array(&image.config["Env"])).unwrap_or_default();
        let Some((task, spec)) = container.task.as_ref().zip(container.spec()) else { return image };
        let placeholders = Placeholders::new(task, &self.containers.node, &self.containers.hostname);
        let is_overridden = |line: &String| {
            let name = line.split('=').next().unwrap_or_default();
            spec.env.iter().any(|variable| variable.name == name)
        };
        let spec_env = spec
            .env
            .iter()
            .map(|variable| format!("{}={}", variable.name, placeholders.expand(&variable.value)));
        image.into_iter().filter(|line| !is_overridden(line)).chain(spec_env).collect()
    }
}

/// Formats a command line as Docker lists it, quoting arguments that contain spaces.
fn format_command_line(args: &[String]) -> String {
    let quoted = |(at, word): (usize, &String)| {
        if at > 0 && word.contains(' ') { format!("'{word}'") } else { word.clone() }
    };
    args.iter().enumerate().map(quoted).collect::<Vec<_>>().join(" ")
}

fn mount_json(mount: &Mount, placeholders: &Placeholders<'_>) -> Json {
    let (kind, source, read_only, propagation) = match mount {
        Mount::Bind { source, read_only, propagation, .. } => {
            let propagation = match propagation {
                Propagation::Private => "rprivate",
                Propagation::Slave => "rslave",
                Propagation::Shared => "rshared",
            };
            ("bind", source.as_str(), *read_only, propagation)
        }
        Mount::Volume { source, read_only, .. } => ("volume", source.as_str(), *read_only, ""),
        Mount::Tmpfs { .. } => ("tmpfs", "", false, ""),
    };
    let mut rendered = json!({
        "Type": kind,
        "Source": placeholders.expand(source),
        "Destination": mount.target(),
        "Mode": "",
        "RW": !read_only,
        "Propagation": propagation,
    });
    if kind == "volume" {
        rendered["Name"] = json!(placeholders.expand(source));
        rendered["Driver"] = json!("local");
    }
    rendered
}

/// The strings in a JSON array; empty for null.
pub(super) fn string_array(list: &Json) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Json::as_str).map(str::to_owned).collect()
}

/// The parts of a container that Docker's JSON needs.
pub(super) trait ContainerView {
    /// The ids and names of the container's networks, with its address in each.
    fn networks(&self, containers: &Containers) -> Vec<(String, String, Ipv4Addr)>;

    fn network_mode(&self) -> &'static str;

    /// Docker's name for the container's state.
    fn status_name(&self) -> &'static str;

    /// The container's state as `docker ps` prints it.
    fn status_text(&self, now_ms: u64) -> String;

    /// The effective command. As in Docker, a command in the spec replaces the image's entrypoint and arguments.
    fn command(&self, image: Option<&Image>) -> Command;
}

impl ContainerView for Container {
    fn networks(&self, containers: &Containers) -> Vec<(String, String, Ipv4Addr)> {
        let addresses = self.task.iter().flat_map(|task| &task.addresses);
        let endpoint = |(id, address): &(rswarm_control::NetworkId, Ipv4Addr)| {
            let name =
                containers.networks.get(id).map_or_else(|| id.to_string(), |network| network.name.clone());
            (id.to_string(), name, *address)
        };
        addresses.map(endpoint).collect()
    }

    fn network_mode(&self) -> &'static str {
        if self.spec().is_some_and(|spec| spec.options.host_network) { "host" } else { "default" }
    }

    fn status_name(&self) -> &'static str {
        match self.state.state() {
            State::Unspecified | State::Created => "created",
            State::Running => "running",
            State::Paused => "paused",
            State::Exited => "exited",
        }
    }

    fn status_text(&self, now_ms: u64) -> String {
        let since =
            |at_ns: u64| humanize_duration(Duration::from_millis(now_ms.saturating_sub(at_ns / 1_000_000)));
        let health = match self.state.health() {
            Health::Unspecified | Health::Unchecked => String::new(),
            Health::Starting => " (health: starting)".into(),
            known => format!(" ({})", health_name(known)),
        };
        match self.state.state() {
            State::Unspecified | State::Created => "Created".into(),
            State::Running => format!("Up {}{health}", since(self.state.started_at_ns)),
            State::Paused => format!("Up {} (Paused)", since(self.state.started_at_ns)),
            State::Exited => {
                format!("Exited ({}) {} ago", self.state.exit_code, since(self.state.finished_at_ns))
            }
        }
    }

    fn command(&self, image: Option<&Image>) -> Command {
        let from_image =
            |name: &str| image.map(|image| string_array(&image.config[name])).unwrap_or_default();
        let (entrypoint, args) = match self.spec() {
            Some(ContainerSpec { command, args, .. }) if !command.is_empty() => {
                (command.clone(), args.clone())
            }
            Some(ContainerSpec { args, .. }) if !args.is_empty() => (from_image("Entrypoint"), args.clone()),
            _ => (from_image("Entrypoint"), from_image("Cmd")),
        };
        Command { entrypoint, args }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::dispatch::assignment::AssignedTask;
    use rswarm_control::model::{Desired, Meta, Network, Slot, Subnet, TaskSpec};
    use rswarm_control::{NetworkId, ServiceId, TaskId};
    use rswarm_formats::docker::container_id::container_id;
    use rswarm_proto::v1 as pb;
    use std::sync::Arc;

    fn containers() -> Containers {
        let task = TaskId(9);
        let network = NetworkId(3);
        let mut spec = ContainerSpec::new("box:1");
        spec.args = vec!["sleep".into(), "9".into()];
        let address = Ipv4Addr::new(10, 0, 1, 7);
        let assigned = AssignedTask {
            id: task,
            service: ServiceId(8),
            service_name: "web".into(),
            slot: Slot::Replica(1),
            spec: Arc::new(TaskSpec { containers: vec![spec], ..TaskSpec::default() }),
            desired_state: Desired::Running,
            is_terminal: false,
            was_started: true,
            is_unhealthy: false,
            addresses: vec![(network, address)],
            resource_claims: Default::default(),
            registry_credential: None,
            other_credentials: Default::default(),
            depends_on: Vec::new(),
            service_links: Vec::new(),
            may_follow_tags: false,
            storage: Default::default(),
        };
        let state = pb::Container {
            task: task.to_string(),
            name: "web.1".into(),
            state: State::Running.into(),
            started_at_ns: 1_795_216_027_000_000_000,
            health: Health::Healthy.into(),
            owner: "shop".into(),
            ..Default::default()
        };
        let network = Network {
            id: network,
            meta: Meta::default(),
            name: "front".into(),
            vni: 4096,
            subnet: Subnet::new(Ipv4Addr::new(10, 0, 1, 0), 24).expect("a subnet"),
            gateway: Ipv4Addr::new(10, 0, 1, 1),
            mtu: 1400,
            labels: Default::default(),
            attachable: false,
            internal: false,
            isolated: false,
            declaration: None,
            ip_range: None,
            offered_to: Default::default(),
            shared_with: Default::default(),
        };
        Containers {
            all: vec![Container { id: container_id(task), state, task: Some(assigned) }],
            networks: [(network.id, network)].into(),
            node: "n1".into(),
            hostname: "one".into(),
        }
    }

    #[test]
    fn a_container_is_listed_with_the_labels_of_its_service() {
        let containers = containers();
        let view = View { containers: &containers, images: &BTreeMap::new() };
        let rendered = view.list_json(&containers.all[0]);
        let labels = &rendered["Labels"];
        assert_eq!(labels["com.docker.swarm.service.name"], "web");
        assert_eq!(labels["com.docker.swarm.task.id"], TaskId(9).to_string());
        assert_eq!(labels["com.docker.stack.namespace"], "shop");
        assert_eq!((&rendered["State"], &rendered["Command"]), (&json!("running"), &json!("sleep 9")));
        let endpoint = &rendered["NetworkSettings"]["Networks"]["front"];
        assert_eq!((&endpoint["IPAddress"], &endpoint["IPPrefixLen"]), (&json!("10.0.1.7"), &json!(24)));
        assert_eq!(containers.all[0].status_text(1_795_216_036_000), "Up 9 seconds (healthy)");
    }

    #[test]
    fn an_argument_with_spaces_is_listed_in_quotes() {
        let args = ["/bin/my shell", "-c", "echo hello"].map(str::to_owned);
        assert_eq!(format_command_line(&args), "/bin/my shell -c 'echo hello'");
        assert_eq!(format_command_line(&[]), "");
    }

    #[test]
    fn a_container_is_found_by_each_of_its_names() {
        let containers = containers();
        let id = containers.all[0].id.clone();
        let task = TaskId(9).to_string();
        let whole = format!("web.1.{task}");
        for name in ["web.1", "/web.1", id.as_str(), &id[..12], task.as_str(), whole.as_str()] {
            assert!(containers.find(name).is_ok(), "{name}");
        }
        assert!(containers.find("web").is_err());
    }
}
