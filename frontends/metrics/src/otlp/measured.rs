//! Container and host metrics under their OpenTelemetry names, and rswarm's own cluster metrics.

use super::messages::{Attribute, Gauge, Metric, Metrics, Point, Resource, Sum, attributes};
use crate::MetricsSnapshot;
use crate::cluster::Cluster;
use rswarm_control::report::problems::Kind as Problem;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::NodeStatus;

/// A monotonic counter: its name suffix, its unit, and an attribute with its two values.
type CounterMetric =
    (&'static str, &'static str, &'static str, [(&'static str, fn(&pb::TaskUsage) -> f64); 2]);

const COUNTERS: [CounterMetric; 3] = [
    (
        "cpu.time",
        "s",
        "cpu.mode",
        [
            ("user", |usage| nanos_to_seconds(usage.user_cpu_ns)),
            ("system", |usage| nanos_to_seconds(usage.system_cpu_ns)),
        ],
    ),
    (
        "disk.io",
        "By",
        "disk.io.direction",
        [("read", |usage| usage.read_bytes as f64), ("write", |usage| usage.written_bytes as f64)],
    ),
    (
        "network.io",
        "By",
        "network.io.direction",
        [("receive", |usage| usage.received_bytes as f64), ("transmit", |usage| usage.sent_bytes as f64)],
    ),
];

fn nanos_to_seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// The metrics of this node, its containers and, on the leader, the cluster.
pub(super) fn metrics(snapshot: &MetricsSnapshot) -> Metrics {
    let mut metrics = Metrics::default();
    let containers = &snapshot.containers;
    let at_ns = snapshot.now_ms.saturating_mul(1_000_000);
    let host = [("host.id", containers.node.as_str()), ("host.name", containers.hostname.as_str())];
    let boot_ns = snapshot.machine.boot_seconds.saturating_mul(1_000_000_000);
    let mut machine = usage_metrics("system", &snapshot.machine.usage(), boot_ns, at_ns);
    // Drop this metric: the machine's usage record does not include network traffic.
    machine.retain(|metric| metric.name != "system.network.io");
    metrics.add(Resource { attributes: attributes(host) }, machine);
    for container in containers.all.iter().filter(|container| container.is_running_or_paused()) {
        let Some(usage) = &container.state.usage else { continue };
        let labels = container.labels(&containers.node);
        let label = |name: &str| labels.get(name).map_or("", String::as_str);
        let container_attributes = attributes([
            ("container.id", &container.id),
            ("container.name", &container.name()),
            ("container.image.name", container.spec().map_or("", |spec| spec.image.as_str())),
            ("container.runtime", "rswarm"),
            ("rswarm.service.name", label("com.docker.swarm.service.name")),
            ("rswarm.task.id", container.task_id()),
            ("rswarm.stack.name", &container.state.owner),
        ]);
        let resource = Resource { attributes: [container_attributes, attributes(host)].concat() };
        metrics.add(resource, usage_metrics("container", usage, container.state.started_at_ns, at_ns));
    }
    if let Some(cluster) = &snapshot.cluster {
        metrics.add(cluster_resource(&snapshot.status), cluster_metrics(cluster, at_ns));
    }
    metrics
}

/// The OTLP resource that identifies the cluster.
pub(super) fn cluster_resource(status: &pb::StatusResponse) -> Resource {
    Resource {
        attributes: attributes([("service.name", "rswarm"), ("rswarm.cluster.id", &status.cluster_id)]),
    }
}

fn usage_metrics(prefix: &str, usage: &pb::TaskUsage, start_ns: u64, at_ns: u64) -> Vec<Metric> {
    let counts = COUNTERS.iter().map(|(name, unit, key, values)| {
        let point = |(label, value): &(&str, fn(&pb::TaskUsage) -> f64)| Point {
            start_ns,
            at_ns,
            value: Some(value(usage)),
            attributes: attributes([(key, label)]),
        };
        let sum = Sum { points: values.iter().map(point).collect(), temporality: 2, is_monotonic: true };
        Metric { name: format!("{prefix}.{name}"), unit: (*unit).to_owned(), gauge: None, sum: Some(sum) }
    });
    let memory = [(Vec::new(), usage.memory_bytes as f64)];
    counts.chain([gauge(&format!("{prefix}.memory.usage"), "By", at_ns, memory)]).collect()
}

fn gauge(
    name: &str,
    unit: &str,
    at_ns: u64,
    values: impl IntoIterator<Item = (Vec<Attribute>, f64)>,
) -> Metric {
    let point = |(attributes, value)| Point { start_ns: 0, at_ns, value: Some(value), attributes };
    let gauge = Gauge { points: values.into_iter().map(point).collect() };
    Metric { name: name.to_owned(), unit: unit.to_owned(), gauge: Some(gauge), sum: None }
}

fn cluster_metrics(cluster: &Cluster, at_ns: u64) -> Vec<Metric> {
    let tasks = cluster.service_tasks().into_iter().flat_map(|(service, states)| {
        states.map(|(state, count)| {
            (attributes([("rswarm.service.name", service), ("rswarm.task.state", state)]), f64::from(count))
        })
    });
    let nodes = cluster.status.nodes.iter().map(|node| {
        let is_up = node.status() == NodeStatus::Ready;
        (attributes([("host.id", &node.id), ("host.name", &node.hostname)]), f64::from(u8::from(is_up)))
    });
    let counts = &cluster.status.problem_counts;
    let problems = Problem::ALL.iter().map(|kind| {
        let count = counts.get(kind.word()).copied().unwrap_or_default();
        (attributes([("rswarm.problem.kind", kind.word())]), f64::from(count))
    });
    vec![
        gauge("rswarm.service.tasks", "{task}", at_ns, tasks),
        gauge("rswarm.node.up", "1", at_ns, nodes),
        gauge("rswarm.problems", "{problem}", at_ns, problems),
    ]
}
