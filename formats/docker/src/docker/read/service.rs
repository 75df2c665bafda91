//! The spec of a service: its number of tasks, its updates and its endpoint.

use super::task;
use crate::docker::fields::Fields;
use crate::draft::ServiceDraft;
use rswarm_control::admission::Joined;
use rswarm_control::model::{Condition, Dependencies};
use rswarm_control::model::{EndpointSpec, PortMode, PortSpec, Protocol, ServiceSpec};
use rswarm_control::model::{Mode, UpdateConfig};
use rswarm_control::model::{PRIORITY_DEFAULT, Scheduling};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) fn parse_spec(from: &mut Fields, before: &ServiceSpec) -> ServiceDraft {
    let (task, mut networks) = from.object("TaskTemplate", |from| {
        let networks = from.objects("Networks", |from, _| parse_attachment(from));
        (task::parse_spec(from, &before.task), networks)
    });
    // Old clients put `Networks` at the top level of the spec instead of in `TaskTemplate`.
    let older = from.objects("Networks", |from, _| parse_attachment(from));
    if networks.is_empty() {
        networks = older;
    }
    let spec = ServiceSpec {
        name: from.text("Name").unwrap_or_else(|| before.name.clone()),
        labels: from.string_map("Labels"),
        mode: from.object("Mode", |from| {
            let mode = parse_mode(from, &before.mode);
            from.reject_rest(
                "a service has exactly one mode: Replicated, Global, ReplicatedJob or GlobalJob",
            );
            mode
        }),
        task: Arc::new(task),
        update: parse_update_config(from, "UpdateConfig", &before.update),
        rollback: parse_update_config(from, "RollbackConfig", &before.rollback),
        endpoint: from.object("EndpointSpec", |from| parse_endpoint(from, &before.endpoint)),
        spelling: before.spelling.clone(),
        defaults: Default::default(),
        scheduling: from.read_or_keep("Scheduling", &before.scheduling, parse_scheduling),
        strategy: from.read_or_keep("RolloutStrategy", &before.strategy, super::strategy::parse_strategy),
        depends_on: from.read_or_keep("DependsOn", &before.depends_on, parse_dependencies),
        optional_dependencies: from.read_or_keep(
            "OptionalDependencies",
            &before.optional_dependencies,
            |from, key| from.strings(key).into_iter().collect(),
        ),
    };
    ServiceDraft { spec, networks, fields: BTreeSet::new() }
}

fn parse_scheduling(from: &mut Fields, key: &str) -> Option<Scheduling> {
    Some(from.object(key, |from| Scheduling {
        priority: from.number("Priority").unwrap_or(PRIORITY_DEFAULT),
        preempts: !from.has("Preempt") || from.boolean("Preempt"),
        max_disrupted: from.number("MaxDisrupted").unwrap_or_default(),
    }))
}

fn parse_dependencies(from: &mut Fields, key: &str) -> Dependencies {
    let conditions = [Condition::Started, Condition::Healthy, Condition::Completed];
    let mut dependencies = Dependencies::new();
    for (service, condition_name) in from.string_map(key) {
        if let Some(condition) = conditions.into_iter().find(|condition| condition.word() == condition_name) {
            dependencies.insert(service, condition);
        } else {
            let possible = conditions.map(Condition::word).join(" or ");
            from.reject(key, format!("invalid value `{condition_name}`; expected {possible}"));
        }
    }
    dependencies
}

fn parse_attachment(from: &mut Fields) -> Option<Joined> {
    let aliases = from.strings("Aliases").into_iter().collect();
    let address = from.parse_with("IPv4Address", str::parse);
    for option in from.string_map("DriverOpts").into_keys() {
        // Reject endpoint options, the only ones that Docker applies on an overlay network. Others just cause a
        // warning.
        if option.starts_with("com.docker.network.endpoint.") {
            from.reject(
                "DriverOpts",
                format!("`{option}` is not supported; set sysctls on the container instead"),
            );
        } else {
            from.warn("DriverOpts", format!("`{option}` has no effect on an overlay network"));
        }
    }
    match from.text("Target") {
        Some(network) => Some(Joined { network, aliases, address }),
        None => {
            from.reject("Target", "required: the network to join");
            None
        }
    }
}

fn parse_mode(from: &mut Fields, before: &Mode) -> Mode {
    let deadline = |from: &mut Fields| {
        from.read_or_keep("Deadline", &before.deadline(), |from, key| from.duration(key).unwrap_or_default())
    };
    if from.has("Global") {
        from.object("Global", |_| Mode::Global)
    } else if from.has("GlobalJob") {
        from.object("GlobalJob", |from| Mode::GlobalJob { deadline: deadline(from) })
    } else if from.has("ReplicatedJob") {
        from.object("ReplicatedJob", |from| {
            let concurrency = from.number("MaxConcurrent").unwrap_or(1);
            let completions = from.number("TotalCompletions").unwrap_or(concurrency);
            // Docker's JSON shows unlimited concurrency as the total number of completions, so map that back to 0
            // (unlimited), unless the value is unchanged.
            let max_concurrent = match before {
                Mode::ReplicatedJob { max_concurrent, .. } if concurrency == before.max_concurrency() => {
                    *max_concurrent
                }
                _ if concurrency == completions => 0,
                _ => concurrency,
            };
            Mode::ReplicatedJob { completions, max_concurrent, deadline: deadline(from) }
        })
    } else {
        from.object("Replicated", |from| Mode::Replicated { replicas: from.number("Replicas").unwrap_or(1) })
    }
}

fn parse_update_config(from: &mut Fields, key: &str, before: &UpdateConfig) -> UpdateConfig {
    let defaults = UpdateConfig::default();
    // In Docker, an update config without `Parallelism` replaces all tasks at once.
    let parallelism = if from.has(key) { 0 } else { defaults.parallelism };
    // Go clients omit a zero, so they cannot send back that of a Kubernetes workload.
    let monitor = if from.has(key) && before.monitor.is_zero() { before.monitor } else { defaults.monitor };
    from.object(key, |from| UpdateConfig {
        parallelism: from.number("Parallelism").unwrap_or(parallelism),
        delay: from.duration("Delay").unwrap_or(defaults.delay),
        monitor: from.duration("Monitor").unwrap_or(monitor),
        order: from.parse_enum("Order").unwrap_or(defaults.order),
        failure_action: from.parse_enum("FailureAction").unwrap_or(defaults.failure_action),
        max_failure_permille: from.permille("MaxFailureRatio").unwrap_or(defaults.max_failure_permille),
        progress_deadline: from.read_or_keep("ProgressDeadline", &before.progress_deadline, |from, key| {
            from.duration(key).unwrap_or_default()
        }),
        paused: from.read_or_keep("Paused", &before.paused, Fields::boolean),
        on_delete: from.read_or_keep("OnDelete", &before.on_delete, Fields::boolean),
        healthy_time: from.read_or_keep("HealthyTime", &before.healthy_time, |from, key| {
            from.duration(key).unwrap_or_default()
        }),
    })
}

fn parse_endpoint(from: &mut Fields, before: &EndpointSpec) -> EndpointSpec {
    EndpointSpec {
        mode: from.parse_enum("Mode").unwrap_or_default(),
        ports: from.objects("Ports", |from, index| Some(parse_port(from, index, &before.ports))),
        allow: from.read_or_keep("AllowFrom", &before.allow, |from, key| from.parse_each(key, str::parse)),
        client_affinity: from.read_or_keep("ClientAffinity", &before.client_affinity, Fields::boolean),
        aliases: BTreeMap::new(),
        subsets: before.subsets.clone(),
        named: from
            .read_or_keep("NamedEndpoints", &before.named, |from, key| from.parse_each(key, str::parse)),
        http: from.read_or_keep("Http", &before.http, |from, key| from.parse_each(key, str::parse)),
    }
}

fn parse_port(from: &mut Fields, index: usize, before: &[PortSpec]) -> PortSpec {
    if from.text("Name").is_some() && !from.keeps_spelling() {
        from.warn("Name", "port names are ignored");
    }
    let mut port = PortSpec {
        published: from.nonzero_number("PublishedPort"),
        target: from.number("TargetPort").unwrap_or(0),
        protocol: from.parse_enum("Protocol").unwrap_or(Protocol::Tcp),
        mode: from.parse_enum("PublishMode").unwrap_or(PortMode::Ingress),
        proxy_protocol: true,
        host_ip: None,
    };
    // Keep the bind address if the client drops that key. Two ports can differ only in their address.
    let is_same = |it: &&PortSpec| {
        (it.published, it.protocol) == (port.published, port.protocol)
            && (it.published.is_some() || it.target == port.target)
    };
    let previous_ip = before.get(index).into_iter().chain(before).find(is_same).and_then(|it| it.host_ip);
    port.host_ip = from.read_or_keep("HostIP", &previous_ip, |from, key| from.parse_with(key, str::parse));
    if port.target == 0 {
        from.reject("TargetPort", "required: the port in the container");
    }
    port.proxy_protocol = from.read_or_keep("ProxyProtocol", &before.contains(&port), |from, key| {
        let read = |text: &str| match text {
            "v2" => Ok(()),
            _ => Err(format!("PROXY protocol version `{text}` is not supported; use v2")),
        };
        from.parse_with(key, read).is_some()
    });
    port
}
