//! `rswarm service inspect --pretty web`

use crate::output::{inspect, units};
use crate::{Context, view};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::ids::NetworkId;
use rswarm_control::model::{AffinityRule, HOST_NETWORK, Mode, Mount, Placement, Propagation, Resources};
use rswarm_control::model::{OnNodeLoss, Service, TaskSpec, UpdateConfig};
use rswarm_formats::named::Named as _;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Display detailed information on services
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
    /// `json`, or a template such as '{{.Spec.TaskTemplate.ContainerSpec.Image}}'
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "pretty")]
    format: Option<String>,
    /// Print in a human-readable format
    #[arg(long)]
    pretty: bool,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let services: Vec<Service> = decode_all(client.services(&self.services).await?.services)?;
        let text = if self.pretty {
            let networks = client.networks(&[]).await?;
            let names = networks.into_iter().map(|network| (network.id, network.name));
            let names: BTreeMap<String, String> = names.collect();
            services
                .iter()
                .map(|service| format_pretty(service, &names))
                .collect::<Result<Vec<_>, _>>()?
                .join("\n")
        } else {
            let view = |service: &Service| {
                inspect::with_response_age(view::service::render_service(service), cx.response_age())
            };
            let views: Vec<_> = services.iter().map(view).collect();
            inspect::print(&views, self.format.as_deref())?
        };
        cx.print(&text)
    }
}

/// Formats a service for `--pretty`. `names` maps network IDs to names.
fn format_pretty(service: &Service, names: &BTreeMap<String, String>) -> Result<String, std::fmt::Error> {
    let name_of = |network| network_name(network, names);
    let mut text = String::new();
    let out = &mut text;
    let spec = &service.spec;
    writeln!(out, "\nID:\t\t{}", service.id)?;
    writeln!(out, "Name:\t\t{}", spec.name)?;
    write_key_values(out, "Labels", &spec.labels)?;
    match service.effective_mode() {
        Mode::Replicated { replicas } => writeln!(out, "Service Mode:\tReplicated\n Replicas:\t{replicas}")?,
        Mode::Global => writeln!(out, "Service Mode:\tGlobal")?,
        Mode::ReplicatedJob { completions, .. } => {
            writeln!(out, "Service Mode:\tReplicatedJob\n Completions:\t{completions}")?;
            writeln!(out, " Max concurrent:\t{}", spec.mode.max_concurrency())?;
        }
        Mode::GlobalJob { .. } => writeln!(out, "Service Mode:\tGlobalJob")?,
    }
    if let Some(autoscale) = &service.autoscale {
        let state = if autoscale.is_suspended { " (suspended)" } else { "" };
        writeln!(out, " Autoscaling:\t{}{state}", autoscale.policy)?;
    }
    if spec.mode.is_job() {
        writeln!(out, " Iteration:\t{}", service.spec_version)?;
        if !spec.mode.deadline().is_zero() {
            writeln!(out, " Deadline:\t{}", units::format_duration(spec.mode.deadline()))?;
        }
    }
    if let Some(status) = &service.update_status {
        writeln!(out, "UpdateStatus:\n State:\t\t{}", status.state.name())?;
        if !status.message.is_empty() {
            writeln!(out, " Message:\t{}", status.message)?;
        }
    }
    if service.awaits_takeover() {
        writeln!(out, "Pending Update:\tgets its ports and routes once it runs")?;
    } else if service.pending.is_some() {
        writeln!(out, "Pending Update:\twaiting for dependencies")?;
    }
    super::strategy::write_strategy(out, service)?;
    write_update_config(out, "Update", &spec.update)?;
    write_update_config(out, "Rollback", &spec.rollback)?;
    write_task(out, service, names)?;
    for (network, aliases) in &service.spec.endpoint.aliases {
        for alias in aliases {
            writeln!(out, "Alias:\t\t{alias} on {}", name_of(network))?;
        }
    }
    for (network, address) in &spec.task.addresses {
        writeln!(out, "Address:\t{address} on {}", name_of(network))?;
    }
    for (network, vip) in &service.endpoint.vips {
        writeln!(out, "Virtual IP:\t{vip} on {}", name_of(network))?;
    }
    for endpoint in &spec.endpoint.named {
        writeln!(out, "Endpoint:\t{endpoint}")?;
        for (network, vip) in service.endpoint.named_vips.get(endpoint.name()).into_iter().flatten() {
            writeln!(out, " Virtual IP:\t{vip} on {}", name_of(network))?;
        }
    }
    for subset in &spec.endpoint.subsets {
        writeln!(out, "Task Subset:\t{}", subset.tasks)?;
        for endpoint in &subset.named {
            writeln!(out, " Endpoint:\t{endpoint}")?;
        }
        for entry in &subset.allow {
            writeln!(out, " Allow From:\t{entry}")?;
        }
    }
    writeln!(out, "Endpoint Mode:\t{}", service.spec.endpoint.mode.name())?;
    if !service.endpoint.ports.is_empty() {
        writeln!(out, "Ports:")?;
    }
    for port in &service.endpoint.ports {
        writeln!(out, " PublishedPort = {}\n  Protocol = {}", port.published, port.protocol)?;
        writeln!(out, "  TargetPort = {}\n  PublishMode = {}", port.target, port.mode.name())?;
        if let Some(address) = port.host_ip {
            writeln!(out, "  HostIP = {address}")?;
        }
    }
    Ok(text)
}

/// Writes the template of a service's tasks. `names` maps network IDs to names.
pub fn write_task(out: &mut String, service: &Service, names: &BTreeMap<String, String>) -> std::fmt::Result {
    let task = &service.spec.task;
    if let Some(scheduling) = service.spec.scheduling {
        writeln!(out, "Priority:\t{}\n Preempt:\t{}", scheduling.priority, scheduling.preempts)?;
        if scheduling.max_disrupted != 0 {
            writeln!(out, " Max Disrupted:\t{}", scheduling.max_disrupted)?;
        }
    }
    write_placement(out, task)?;
    write_restart_policy(out, task)?;
    write_optional_field(out, "In Place", task.restart.in_place.then_some("true"))?;
    let on_node_loss = match task.node_loss_policy() {
        OnNodeLoss::Replace if service.is_pinned_by_host_path() => "wait, unless its host paths are shared",
        policy => policy.name(),
    };
    writeln!(out, "On Node Loss:\t{on_node_loss}")?;
    for (index, container) in task.containers.iter().enumerate() {
        writeln!(out, "ContainerSpec:\n Image:\t\t{}", container.pinned_image())?;
        if task.containers.len() > 1 {
            writeln!(out, " Name:\t\t{} ({})", container.name, container.role)?;
        }
        if index > 0 {
            let (limits, reservations) = task.container_resources(index);
            write_resources(out, " Reservations", &reservations)?;
            write_resources(out, " Limits", &limits)?;
        }
        write_list(out, "Command", &container.command)?;
        write_list(out, "Args", &container.args)?;
        let env: Vec<String> =
            container.env.iter().map(|env| format!("{}={}", env.name, env.value)).collect();
        write_list(out, "Env", &env)?;
        write_optional_field(out, "Dir", container.workdir.as_deref())?;
        write_optional_field(out, "User", container.user.as_deref())?;
        write_optional_field(out, "Hostname", container.hostname.as_deref())?;
        write_optional_field(out, "StopSignal", container.stop_signal.as_deref())?;
        writeln!(out, " StopGrace:\t{}", units::format_duration(container.stop_grace))?;
        for mount in &container.mounts {
            writeln!(out, " Mount:\t\t{}", self::describe_mount(mount))?;
        }
        super::profile::write_pretty(out, container)?;
        super::health::write_pretty(out, container)?;
        super::file_object_flags::write_pretty(out, container)?;
    }
    write_resources(out, "Reservations", &task.resources.reservations)?;
    for (kind, count) in &task.resources.generic {
        writeln!(out, "Generic Resource:\t{kind}={count}")?;
    }
    write_resources(out, "Limits", &task.resources.limits)?;
    super::profile::write_pretty_limits(out, &task.resources.bounds)?;
    let host = task.uses_host_network().then(|| HOST_NETWORK.to_owned());
    let networks: Vec<String> = task.networks.iter().map(|id| network_name(id, names)).chain(host).collect();
    writeln!(out, "Networks:\t{}", networks.join(" "))
}

fn network_name(network: &NetworkId, names: &BTreeMap<String, String>) -> String {
    let id = network.to_string();
    names.get(&id).cloned().unwrap_or(id)
}

fn write_placement(out: &mut String, task: &TaskSpec) -> std::fmt::Result {
    let placement = &task.placement;
    if *placement != Placement::default() {
        writeln!(out, "Placement:")?;
    }
    let constraints: Vec<String> = placement.constraints.iter().map(ToString::to_string).collect();
    if !constraints.is_empty() {
        writeln!(out, " Constraints:\t[{}]", constraints.join(" "))?;
    }
    for preference in &placement.preferences {
        writeln!(out, " Preference:\t{preference}")?;
    }
    for rule in &placement.affinities {
        let kind = if rule.rule == AffinityRule::Together { "Affinity" } else { "Anti-affinity" };
        writeln!(out, " {kind}:\t{rule}")?;
    }
    for toleration in &placement.tolerations {
        writeln!(out, " Toleration:\t{toleration}")?;
    }
    if placement.max_per_node > 0 {
        writeln!(out, " Max Replicas Per Node:\t{}", placement.max_per_node)?;
    }
    if let Some(strategy) = placement.strategy {
        writeln!(out, " Strategy:\t{}", strategy.name())?;
    }
    let platforms: Vec<String> = placement.platforms.iter().map(ToString::to_string).collect();
    if !platforms.is_empty() {
        writeln!(out, " Platforms:\t{}", platforms.join(" "))?;
    }
    Ok(())
}

fn write_update_config(out: &mut String, label: &str, config: &UpdateConfig) -> std::fmt::Result {
    let UpdateConfig { parallelism, delay, monitor, max_failure_permille, .. } = config;
    writeln!(out, "{label}Config:\n Parallelism:\t{parallelism}")?;
    if !delay.is_zero() {
        writeln!(out, " Delay:\t\t{}", units::format_duration(*delay))?;
    }
    writeln!(out, " On failure:\t{}", config.failure_action.name())?;
    writeln!(out, " Monitoring Period: {}", units::format_duration(*monitor))?;
    writeln!(out, " Max failure ratio: {}", f64::from(*max_failure_permille) / 1000.0)?;
    writeln!(out, " {label} order:\t{}", config.order.name())?;
    if !config.healthy_time.is_zero() {
        writeln!(out, " Healthy time:\t{}", units::format_duration(config.healthy_time))?;
    }
    if config.progress_deadline.is_zero() {
        Ok(())
    } else {
        writeln!(out, " Progress deadline: {}", units::format_duration(config.progress_deadline))
    }
}

fn write_restart_policy(out: &mut String, task: &TaskSpec) -> std::fmt::Result {
    let policy = &task.restart;
    let condition = policy.condition.name();
    writeln!(
        out,
        "RestartPolicy:\n Condition:\t{condition}\n Delay:\t\t{}",
        units::format_duration(policy.delay)
    )?;
    match policy.max_attempts {
        Some(max) => writeln!(out, " Max attempts:\t{max}"),
        None => writeln!(out, " Max attempts:\tunlimited"),
    }
}

/// Describes a mount in one line.
pub fn describe_mount(mount: &Mount) -> String {
    match mount {
        Mount::Bind { source, target, read_only, propagation, .. } => {
            let propagation_suffix = match propagation {
                Propagation::Private => String::new(),
                other => format!(" ({})", other.name()),
            };
            format!(
                "{source} at {target}{}{propagation_suffix}",
                if *read_only { " (read-only)" } else { "" }
            )
        }
        Mount::Volume { source, target, read_only, upload: Some(upload), .. } => {
            let volume = if source.is_empty() { String::new() } else { format!(" in volume {source}") };
            let access = if *read_only { " (read-only)" } else { "" };
            format!("upload of {}{volume} at {target}{access}", upload.path.escape_debug())
        }
        Mount::Volume { source, target, read_only, no_copy: _, spec, .. } => {
            let device = spec.options.get("device").map(|device| format!(" on {device}")).unwrap_or_default();
            let name = if source.is_empty() { "(anonymous)" } else { source.as_str() };
            format!("volume {name}{device} at {target}{}", if *read_only { " (read-only)" } else { "" })
        }
        Mount::Tmpfs { target, size_bytes, exec, .. } => {
            let size =
                size_bytes.map(|size| format!(" of {}", units::format_memory(size))).unwrap_or_default();
            format!("tmpfs{size} at {target}{}", if *exec { " (executable)" } else { "" })
        }
    }
}

fn write_key_values(out: &mut String, name: &str, pairs: &rswarm_control::model::Labels) -> std::fmt::Result {
    if pairs.is_empty() {
        return Ok(());
    }
    writeln!(out, "{name}:")?;
    pairs.iter().try_for_each(|(key, value)| writeln!(out, " {key}={value}"))
}

fn write_list(out: &mut String, name: &str, items: &[String]) -> std::fmt::Result {
    if items.is_empty() { Ok(()) } else { writeln!(out, " {name}:\t\t{}", items.join(" ")) }
}

fn write_optional_field(out: &mut String, name: &str, value: Option<&str>) -> std::fmt::Result {
    value.map_or(Ok(()), |value| writeln!(out, " {name}:\t{value}"))
}

fn write_resources(out: &mut String, name: &str, amount: &Resources) -> std::fmt::Result {
    if *amount == Resources::default() {
        return Ok(());
    }
    writeln!(out, "{name}:")?;
    if amount.nano_cpus > 0 {
        writeln!(out, " CPU:\t\t{}", units::format_cpus(amount.nano_cpus))?;
    }
    if amount.memory_bytes > 0 {
        writeln!(out, " Memory:\t{}", units::format_memory(amount.memory_bytes))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;

    #[test]
    fn a_service_is_pretty_printed() {
        expect![[r#"

            ID:		000000000000c
            Name:		web
            Labels:
             tier=front
            Service Mode:	Replicated
             Replicas:	3
            UpdateConfig:
             Parallelism:	1
             On failure:	pause
             Monitoring Period: 5s
             Max failure ratio: 0
             Update order:	stop-first
             Progress deadline: 10m0s
            RollbackConfig:
             Parallelism:	1
             On failure:	pause
             Monitoring Period: 5s
             Max failure ratio: 0
             Rollback order:	stop-first
             Progress deadline: 10m0s
            Placement:
             Constraints:	[node.labels.disk==ssd]
            RestartPolicy:
             Condition:	any
             Delay:		5s
             Max attempts:	unlimited
            On Node Loss:	replace
            ContainerSpec:
             Image:		rswarm/demo:1@sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb
             Args:		serve
             Env:		A=1
             StopGrace:	10s
             Mount:		/srv at /data (read-only)
             Mount:		tmpfs of 64MiB at /tmp
            Limits:
             CPU:		0.5
             Memory:	64MiB
            Networks:	backend
            Virtual IP:	10.0.1.2 on backend
            Endpoint Mode:	vip
            Ports:
             PublishedPort = 8080
              Protocol = tcp
              TargetPort = 80
              PublishMode = ingress
        "#]]
        .assert_eq(&{
            let names = BTreeMap::from([("000000000000n".into(), "backend".into())]);
            format_pretty(&samples::sample_service("web"), &names).expect("it renders")
        });
    }

    #[test]
    fn a_service_is_rendered_with_dockers_field_names() {
        expect![[r#"
            {
                "ID": "000000000000c",
                "Version": {
                    "Index": 7
                },
                "CreatedAt": "2026-11-20T23:04:07Z",
                "UpdatedAt": "2026-11-20T23:04:07Z",
                "Spec": {
                    "Name": "web",
                    "Labels": {
                        "tier": "front"
                    },
                    "TaskTemplate": {
                        "ContainerSpec": {
                            "Image": "rswarm/demo:1@sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb",
                            "Args": [
                                "serve"
                            ],
                            "Env": [
                                "A=1"
                            ],
                            "Mounts": [
                                {
                                    "Type": "bind",
                                    "Source": "/srv",
                                    "Target": "/data",
                                    "ReadOnly": true
                                },
                                {
                                    "Type": "tmpfs",
                                    "Target": "/tmp",
                                    "TmpfsOptions": {
                                        "SizeBytes": 67108864
                                    }
                                }
                            ],
                            "StopGracePeriod": 10000000000
                        },
                        "Resources": {
                            "Limits": {
                                "NanoCPUs": 500000000,
                                "MemoryBytes": 67108864
                            }
                        },
                        "RestartPolicy": {
                            "Condition": "any",
                            "Delay": 5000000000,
                            "MaxAttempts": 0
                        },
                        "Placement": {
                            "Constraints": [
                                "node.labels.disk==ssd"
                            ]
                        },
                        "Networks": [
                            {
                                "Target": "000000000000n"
                            }
                        ],
                        "ForceUpdate": 0,
                        "Runtime": "container"
                    },
                    "Mode": {
                        "Replicated": {
                            "Replicas": 3
                        }
                    },
                    "UpdateConfig": {
                        "Parallelism": 1,
                        "FailureAction": "pause",
                        "Monitor": 5000000000,
                        "MaxFailureRatio": 0.0,
                        "Order": "stop-first",
                        "ProgressDeadline": 600000000000
                    },
                    "RollbackConfig": {
                        "Parallelism": 1,
                        "FailureAction": "pause",
                        "Monitor": 5000000000,
                        "MaxFailureRatio": 0.0,
                        "Order": "stop-first",
                        "ProgressDeadline": 600000000000
                    },
                    "EndpointSpec": {
                        "Mode": "vip",
                        "Ports": [
                            {
                                "Protocol": "tcp",
                                "TargetPort": 80,
                                "PublishedPort": 8080,
                                "PublishMode": "ingress"
                            }
                        ]
                    }
                },
                "Endpoint": {
                    "Spec": {
                        "Mode": "vip",
                        "Ports": [
                            {
                                "Protocol": "tcp",
                                "TargetPort": 80,
                                "PublishedPort": 8080,
                                "PublishMode": "ingress"
                            }
                        ]
                    },
                    "Ports": [
                        {
                            "Protocol": "tcp",
                            "TargetPort": 80,
                            "PublishedPort": 8080,
                            "PublishMode": "ingress"
                        }
                    ],
                    "VirtualIPs": [
                        {
                            "NetworkID": "000000000000n",
                            "Addr": "10.0.1.2"
                        }
                    ]
                },
                "Revision": 1,
                "Author": "ann@n1"
            }"#]]
        .assert_eq(&view::service::render_service(&samples::sample_service("web")).to_json_pretty());
    }
}
