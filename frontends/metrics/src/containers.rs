//! The metrics of containers, with the names and labels that cAdvisor gives them.

use super::machine::{BYTES_COLUMN, Device, Filesystem, Machine};
use super::text::Kind::{self, Counter, Gauge};
use super::text::{Labels, TextEncoder};
use crate::Containers;
use rswarm_client::Container;
use rswarm_control::model::STACK_LABEL;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::container::State;

/// The container labels that are exported as metric labels. Exporting all of them would raise the cardinality.
const EXPORTED_LABELS: [&str; 6] = [
    STACK_LABEL,
    "com.docker.swarm.node.id",
    "com.docker.swarm.service.id",
    "com.docker.swarm.service.name",
    "com.docker.swarm.task.id",
    "com.docker.swarm.task.name",
];

/// The CFS period over which a CPU limit is enforced, in microseconds.
const CFS_PERIOD_US: u64 = 100_000;

/// A metric: its type, its name, its description, and its value.
type Metric = (Kind, &'static str, &'static str, fn(&pb::TaskUsage) -> f64);

/// The metrics of each container, and of the whole machine, whose `id` is `/`.
const METRICS: [Metric; 17] = [
    (Counter, "container_cpu_usage_seconds_total", "CPU time consumed.", |usage| {
        nanos_to_seconds(usage.cpu_ns)
    }),
    (Counter, "container_cpu_user_seconds_total", "User CPU time consumed.", |usage| {
        nanos_to_seconds(usage.user_cpu_ns)
    }),
    (Counter, "container_cpu_system_seconds_total", "System CPU time consumed.", |usage| {
        nanos_to_seconds(usage.system_cpu_ns)
    }),
    (Counter, "container_cpu_cfs_periods_total", "Elapsed CFS periods.", |usage| usage.periods as f64),
    (Counter, "container_cpu_cfs_throttled_periods_total", "Throttled periods.", |usage| {
        usage.throttled_periods as f64
    }),
    (Counter, "container_cpu_cfs_throttled_seconds_total", "Throttled time.", |usage| {
        nanos_to_seconds(usage.throttled_ns)
    }),
    (Gauge, "container_memory_usage_bytes", "Memory usage, including cache.", |usage| {
        usage.charged_bytes as f64
    }),
    (
        Gauge,
        "container_memory_working_set_bytes",
        "Working set: memory that cannot be reclaimed immediately.",
        |usage| usage.memory_bytes as f64,
    ),
    (Gauge, "container_memory_rss", "Anonymous memory in bytes.", |usage| usage.anonymous_bytes as f64),
    (Gauge, "container_memory_cache", "Bytes of the page cache.", |usage| usage.cache_bytes as f64),
    (Gauge, "container_memory_swap", "Swap usage in bytes.", |usage| usage.swap_bytes as f64),
    (Counter, "container_oom_events_total", "Processes killed by the OOM killer.", |usage| {
        usage.oom_kills as f64
    }),
    (Gauge, "container_threads", "Processes and threads.", |usage| usage.pids as f64),
    (Counter, "container_fs_reads_total", "Reads from disks.", |usage| usage.reads as f64),
    (Counter, "container_fs_writes_total", "Writes to disks.", |usage| usage.writes as f64),
    (Counter, "container_fs_reads_bytes_total", "Bytes read from disks.", |usage| usage.read_bytes as f64),
    (Counter, "container_fs_writes_bytes_total", "Bytes written to disks.", |usage| {
        usage.written_bytes as f64
    }),
];

/// A network metric: its name, its description, and its value for a device and for a container.
type NetworkMetric = (&'static str, &'static str, fn(&Device) -> u64, fn(&pb::TaskUsage) -> u64);

const NETWORK_METRICS: [NetworkMetric; 2] = [
    (
        "container_network_receive_bytes_total",
        "Bytes received.",
        |device| device.received[BYTES_COLUMN],
        |usage| usage.received_bytes,
    ),
    (
        "container_network_transmit_bytes_total",
        "Bytes sent.",
        |device| device.sent[BYTES_COLUMN],
        |usage| usage.sent_bytes,
    ),
];

fn nanos_to_seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Adds the metrics of the running containers, and of the engine that runs them.
pub(super) fn add(text: &mut TextEncoder, containers: &Containers, machine: &Machine, now_ms: u64) {
    let running = containers.all.iter().filter(|container| container.is_running_or_paused());
    let running: Vec<(Labels, &Container, pb::TaskUsage)> = running
        .filter_map(|container| {
            Some((labels(container, &containers.node), container, container.state.usage?))
        })
        .collect();
    let root = Labels::single("id", "/");
    let machine_usage = machine.usage();
    for (kind, name, help, value) in METRICS {
        let per_container = running.iter().map(|(labels, _, usage)| (labels, value(usage)));
        let machine_usage = Some((&root, value(&machine_usage))).filter(|(_, value)| *value > 0.0);
        text.add(kind, name, help, machine_usage.into_iter().chain(per_container));
    }
    for (name, help, device_value, value) in NETWORK_METRICS {
        let devices = machine.devices.iter().filter(|device| device.name != "lo");
        let devices =
            devices.map(|device| (root.clone().with("interface", &device.name), device_value(device) as f64));
        // Report network traffic only for a task's first container, because its containers share their interfaces.
        let per_container = running
            .iter()
            .filter(|(_, container, _)| container.is_first())
            .map(|(labels, _, usage)| (labels.clone().with("interface", "eth0"), value(usage) as f64));
        text.add(Counter, name, help, devices.chain(per_container));
    }
    add_filesystems(text, &root, machine);
    let restartable = containers.all.iter().filter(|container| container.state.status.is_some());
    let restarts = restartable.map(|it| (labels(it, &containers.node), f64::from(it.restarts())));
    text.add(Counter, "rswarm_container_restarts_total", "Restarts in place.", restarts);
    let per_container = |value: fn(&Container) -> f64| {
        running.iter().map(move |(labels, container, _)| (labels, value(container)))
    };
    text.add(
        Gauge,
        "container_start_time_seconds",
        "Start time since the Unix epoch.",
        per_container(|container| nanos_to_seconds(container.state.started_at_ns)),
    );
    text.add(
        Gauge,
        "container_spec_memory_limit_bytes",
        "Memory limit; 0 for none.",
        per_container(|container| container.limits().memory_bytes as f64),
    );
    text.add(
        Gauge,
        "container_spec_cpu_quota",
        "CPU quota per period in microseconds; 0 for no limit.",
        per_container(|container| (container.limits().nano_cpus / (1_000_000_000 / CFS_PERIOD_US)) as f64),
    );
    text.add(
        Gauge,
        "container_spec_cpu_period",
        "CFS period in microseconds.",
        per_container(|_| CFS_PERIOD_US as f64),
    );
    let last_seen = running.iter().map(|(labels, ..)| (labels, (now_ms / 1000) as f64));
    text.add(Gauge, "container_last_seen", "Time of this measurement since the Unix epoch.", last_seen);
    let processes = running.iter().map(|(labels, container, usage)| {
        let state = if container.state.state() == State::Paused { "stopped" } else { "running" };
        (labels.clone().with("state", state), usage.pids as f64)
    });
    let help = "Processes and threads, which are stopped while their container is paused.";
    text.add(Gauge, "container_tasks_state", help, processes);
    add_states(text, containers);
}

/// Adds the machine's file system metrics. Per-container usage is omitted, because it would require a file walk.
fn add_filesystems(text: &mut TextEncoder, root: &Labels, machine: &Machine) {
    type Amount = fn(&Filesystem) -> u64;
    let amounts: [(&str, &str, Amount); 2] = [
        ("container_fs_limit_bytes", "Size of each file system.", |system| system.size_bytes),
        ("container_fs_usage_bytes", "Used space of each file system.", |system| {
            system.size_bytes.saturating_sub(system.free_bytes)
        }),
    ];
    for (name, help, amount) in amounts {
        let samples = machine
            .filesystems
            .iter()
            .map(|system| (root.clone().with("device", &system.device), amount(system) as f64));
        text.add(Gauge, name, help, samples);
    }
}

/// Adds the container counts by state, as Docker Engine does.
fn add_states(text: &mut TextEncoder, containers: &Containers) {
    let count = |states: &[State]| {
        let matching = containers.all.iter().filter(|container| states.contains(&container.state.state()));
        matching.count() as f64
    };
    let states = [
        ("paused", count(&[State::Paused])),
        ("running", count(&[State::Running])),
        ("stopped", count(&[State::Created, State::Exited])),
    ];
    let samples = states.map(|(state, count)| (Labels::single("state", state), count));
    text.add(
        Gauge,
        "engine_daemon_container_states_containers",
        "Containers of this node by state.",
        samples,
    );
}

fn labels(container: &Container, node: &str) -> Labels {
    let image = container.spec().map_or("", |spec| spec.image.as_str());
    let labels = Labels::single("id", &format!("/docker/{}", container.id))
        .with("name", &container.name())
        .with("image", image);
    let container_labels = container.labels(node);
    let exported = EXPORTED_LABELS.iter().filter_map(|name| Some((*name, container_labels.get(*name)?)));
    exported.fold(labels, |labels, (name, value)| {
        labels.with(&format!("container_label_{}", name.replace('.', "_")), value)
    })
}
