//! The reasons why a node cannot run a task. Users see the number of nodes excluded for each reason, and the node that
//! came closest to fitting.

use super::node_capacity::{HostPorts, NodeCapacity};
use crate::level;
use crate::model::matching;
use crate::model::{Availability, Effect, NodeStatus, PendingReason, TaskSpec, parse_cdi_name};
use std::collections::BTreeMap;
use std::fmt;

/// The first reason for which a node was excluded, in the order in which the filters run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FilterFailure {
    NotReady,
    Paused,
    Drained,
    ShuttingDown,
    Outdated(u32),
    Constraint(String),
    Platform,
    Taint(String),
    Device(String),
    DiskPressure,
    /// An affinity, anti-affinity or max-skew rule excludes the node. The text describes the rule, and is followed by a
    /// suffix such as "on 3 nodes".
    Affinity(String),
    MaxPerNode(u32),
    Cpus,
    Memory,
    Generic(String),
    HostPort(u16),
    /// One of the task's volumes is on another node. The text says where, and is followed by a suffix such as "not on 3
    /// nodes".
    Volume(String),
    /// The task's volumes are not usable on any node; the text says why.
    VolumeUnavailable(String),
}

impl FilterFailure {
    fn pending_reason(&self) -> PendingReason {
        match self {
            Self::NotReady | Self::Paused | Self::Drained | Self::ShuttingDown => PendingReason::Node,
            Self::Outdated(_) => PendingReason::Version,
            Self::Constraint(_) => PendingReason::Constraint,
            Self::Platform => PendingReason::Platform,
            Self::Taint(_) => PendingReason::Taint,
            Self::Device(_) => PendingReason::Device,
            Self::DiskPressure => PendingReason::Disk,
            Self::Affinity(_) => PendingReason::Other,
            Self::MaxPerNode(_) => PendingReason::MaxPerNode,
            Self::Cpus => PendingReason::Cpus,
            Self::Memory => PendingReason::Memory,
            Self::Generic(_) => PendingReason::Resources,
            Self::HostPort(_) => PendingReason::Port,
            Self::Volume(_) | Self::VolumeUnavailable(_) => PendingReason::Volume,
        }
    }
}

/// Maximum number of a node's devices to list in the message about a requested device that the node lacks.
const LISTED_DEVICES_MAX: usize = 8;

/// Checks the node properties that cannot change during a pass. Disk pressure does not exclude a node to which the task
/// is bound (`is_bound`), because it could not run anywhere else. `spec_level` is the feature level that the spec
/// requires, which takes longer to compute than all the checks.
pub(super) fn check_eligibility(
    capacity: &NodeCapacity,
    service_name: &str,
    spec: &TaskSpec,
    spec_level: u32,
    is_bound: bool,
) -> Option<FilterFailure> {
    let node = &capacity.node;
    if node.status != NodeStatus::Ready {
        return Some(FilterFailure::NotReady);
    }
    match node.availability {
        Availability::Active => {}
        Availability::Pause => return Some(FilterFailure::Paused),
        Availability::Drain => return Some(FilterFailure::Drained),
    }
    if node.description.shutting_down {
        return Some(FilterFailure::ShuttingDown);
    }
    if !level::node_supports_name(node, service_name) {
        return Some(FilterFailure::Outdated(level::QUALIFIED_NAMES));
    }
    if level::reported_by_node(&node.description) < spec_level {
        return Some(FilterFailure::Outdated(spec_level));
    }
    let placement = &spec.placement;
    if let Some(unmet) = placement.constraints.iter().find(|c| !matching::meets_constraint(c, node)) {
        return Some(FilterFailure::Constraint(unmet.to_string()));
    }
    if !matching::supports_node_platform(placement, node) {
        return Some(FilterFailure::Platform);
    }
    let mut taints = matching::untolerated_taints(placement, node);
    if let Some(taint) = taints.find(|taint| taint.effect != Effect::PreferNoSchedule) {
        return Some(FilterFailure::Taint(taint.to_string()));
    }
    let devices = spec.containers.iter().flat_map(|container| &container.options.devices);
    let mut cdi_devices = devices.filter(|device| device.is_cdi());
    let missing = cdi_devices.find(|device| !node.description.devices.contains(&device.source));
    let missing = missing.map(|device| FilterFailure::Device(device.source.clone()));
    missing.or_else(|| (node.has_disk_pressure() && !is_bound).then_some(FilterFailure::DiskPressure))
}

/// Checks that the node has enough free resources for a task. `service_tasks` is the number of its service's tasks there.
pub(super) fn check_capacity(
    capacity: &NodeCapacity,
    spec: &TaskSpec,
    service_tasks: u32,
    ports: &HostPorts,
) -> Option<FilterFailure> {
    let max = spec.placement.max_per_node;
    if max != 0 && service_tasks >= max {
        return Some(FilterFailure::MaxPerNode(max));
    }
    let reservations = spec.total_reservations();
    if reservations.nano_cpus > capacity.free_resources.nano_cpus {
        return Some(FilterFailure::Cpus);
    }
    if reservations.memory_bytes > capacity.free_resources.memory_bytes {
        return Some(FilterFailure::Memory);
    }
    let available = |kind| capacity.generic_resources.get(kind).map_or(0, crate::model::GenericResource::len);
    if let Some((kind, _)) = spec.resources.generic.iter().find(|(kind, count)| **count > available(*kind)) {
        return Some(FilterFailure::Generic(kind.clone()));
    }
    let conflicting_port = ports.iter().find(|port| capacity.host_ports.contains(port));
    conflicting_port.map(|(port, _)| FilterFailure::HostPort(*port))
}

/// How far a rejected node is from fitting. Failing a later filter is closer; ties go to the smaller shortfall.
type FitDistance = (std::cmp::Reverse<u8>, u64);

/// Describes what a rejected node lacks, and how far it is from fitting; `None` if the node is unavailable or is
/// excluded because of a volume.
fn describe_shortfall(
    failure: &FilterFailure,
    capacity: &NodeCapacity,
    spec: &TaskSpec,
) -> Option<(FitDistance, String)> {
    let host = &capacity.node.hostname;
    let description = &capacity.node.description;
    let reservations = spec.total_reservations();
    let share = |missing: u64, requested: u64| missing.saturating_mul(1_000_000) / requested.max(1);
    let (stage, share, text) = match failure {
        FilterFailure::NotReady
        | FilterFailure::Paused
        | FilterFailure::Drained
        | FilterFailure::ShuttingDown
        | FilterFailure::Volume(_)
        | FilterFailure::VolumeUnavailable(_) => {
            return None;
        }
        FilterFailure::Outdated(level) => {
            let text = format!(
                "{host} runs rswarm {} at feature level {}, but the task requires {level}",
                description.engine_version,
                level::reported_by_node(description)
            );
            (0, 0, text)
        }
        FilterFailure::Constraint(_) => {
            let constraints = &spec.placement.constraints;
            let unmet = constraints.iter().find(|c| !matching::meets_constraint(c, &capacity.node))?;
            let value = matching::node_attribute(&unmet.key, &capacity.node);
            let text = match value.as_ref() {
                "" => format!("{host} has no {}", unmet.key),
                value => format!("{host} has {}={value}", unmet.key),
            };
            (1, 0, text)
        }
        FilterFailure::Platform => (2, 0, format!("{host} is {}/{}", description.os, description.arch)),
        FilterFailure::Taint(taint) => (3, 0, format!("{host} is tainted {taint}")),
        FilterFailure::Device(name) => {
            let kind = parse_cdi_name(name).map_or("", |(kind, _)| kind);
            let is_same_kind = |other: &&String| parse_cdi_name(other).is_some_and(|(its, _)| its == kind);
            let other_devices: Vec<&str> = description
                .devices
                .iter()
                .filter(is_same_kind)
                .take(LISTED_DEVICES_MAX)
                .map(String::as_str)
                .collect();
            let text = if other_devices.is_empty() {
                format!("{host} has no {kind}")
            } else {
                format!("{host} has {}", other_devices.join(", "))
            };
            (4, 0, text)
        }
        FilterFailure::DiskPressure => (4, 0, format!("the disk of {host} is nearly full")),
        FilterFailure::Affinity(_) => (4, 0, String::new()),
        FilterFailure::MaxPerNode(_) => (5, 0, String::new()),
        FilterFailure::Cpus => {
            let missing = reservations.nano_cpus - capacity.free_resources.nano_cpus;
            (6, share(missing, reservations.nano_cpus), format!("{host} lacks {} CPUs", DisplayCpus(missing)))
        }
        FilterFailure::Memory => {
            let missing = reservations.memory_bytes - capacity.free_resources.memory_bytes;
            (7, share(missing, reservations.memory_bytes), format!("{host} lacks {}", DisplayBytes(missing)))
        }
        FilterFailure::Generic(kind) => {
            let requested = spec.resources.generic.get(kind).copied().unwrap_or(0);
            let missing = requested
                - capacity
                    .generic_resources
                    .get(kind)
                    .map_or(0, crate::model::GenericResource::len)
                    .min(requested);
            (8, share(missing, requested), format!("{host} lacks {missing} {kind}"))
        }
        FilterFailure::HostPort(port) => (9, 0, format!("{host} has port {port} in use")),
    };
    Some(((std::cmp::Reverse(stage), share), text))
}

/// Nano-CPUs, printed as CPUs.
pub(crate) struct DisplayCpus(pub(crate) u64);

impl fmt::Display for DisplayCpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Round up, so that a displayed CPU shortfall is never understated.
        let thousandths = self.0.div_ceil(1_000_000);
        let whole = thousandths / 1000;
        let fraction = thousandths % 1000;
        let digits = format!("{fraction:03}");
        match digits.trim_end_matches('0') {
            "" => write!(f, "{whole}"),
            digits => write!(f, "{whole}.{digits}"),
        }
    }
}

/// A number of bytes, printed rounded up to the unit shown.
pub(crate) struct DisplayBytes(pub(crate) u64);

impl fmt::Display for DisplayBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];
        // Use the largest unit that gives a value of at least ten, so that there are two significant digits.
        let (unit, bits) =
            units.into_iter().rev().find(|(_, bits)| self.0 >= 10 << bits).unwrap_or(("KiB", 10));
        write!(f, "{} {unit}", self.0.div_ceil(1 << bits))
    }
}

/// The excluded nodes, counted by reason.
#[derive(Default)]
pub(crate) struct FilterFailures {
    counts: BTreeMap<FilterFailure, u32>,
    closest_node: Option<(FitDistance, String)>,
    /// Advice for the user; empty if the reasons are self-explanatory.
    pub(super) fix_hint: String,
}

impl FilterFailures {
    pub(super) fn add(&mut self, failure: FilterFailure, capacity: &NodeCapacity, spec: &TaskSpec) {
        if let Some((distance, text)) = describe_shortfall(&failure, capacity, spec)
            && self.closest_node.as_ref().is_none_or(|(nearest, _)| distance < *nearest)
        {
            self.closest_node = Some((distance, text));
        }
        *self.counts.entry(failure).or_default() += 1;
    }

    /// The reason code of the nodes that came closest to fitting.
    pub(super) fn pending_reason(&self) -> PendingReason {
        self.counts.keys().map(FilterFailure::pending_reason).min().unwrap_or(PendingReason::Other)
    }

    /// Whether a node lacks only what other tasks hold.
    pub(super) fn is_short_of_capacity(&self) -> bool {
        use FilterFailure::{Cpus, Generic, HostPort, Memory};
        self.counts.keys().any(|failure| matches!(failure, Cpus | Memory | Generic(_) | HostPort(_)))
    }

    /// Each reason as a message, with the number of nodes, in the order of the filters.
    pub(crate) fn reason_counts(&self) -> Vec<(String, u32)> {
        self.counts.iter().map(|(failure, count)| (describe_with_count(failure, *count), *count)).collect()
    }

    /// Describes the node that came closest to fitting the task; empty if there is none worth mentioning.
    pub(crate) fn describe_closest_node(&self) -> &str {
        self.closest_node.as_ref().map_or("", |(_, text)| text)
    }

    /// The parts of the "no suitable node" message: each reason in filter order, then the node that came closest to
    /// fitting, then the fix hint.
    pub(crate) fn message(&self) -> Vec<String> {
        let mut text: Vec<String> = self.reason_counts().into_iter().map(|(text, _)| text).collect();
        let details =
            [self.describe_closest_node(), &self.fix_hint].into_iter().filter(|text| !text.is_empty());
        text.extend(details.map(str::to_owned));
        text
    }
}

pub(super) fn describe_with_count(failure: &FilterFailure, count: u32) -> String {
    match count {
        1 => describe_failure(failure, "1 node", "is"),
        count => describe_failure(failure, &format!("{count} nodes"), "are"),
    }
}

/// Describes why nodes are excluded. `nodes` is a hostname or a node count, and `verb` is the matching verb form.
pub(super) fn describe_failure(failure: &FilterFailure, nodes: &str, verb: &str) -> String {
    match failure {
        FilterFailure::NotReady => format!("{nodes} not ready"),
        FilterFailure::Paused => format!("{nodes} {verb} paused"),
        FilterFailure::Drained => format!("{nodes} {verb} drained"),
        FilterFailure::ShuttingDown => format!("{nodes} {verb} shutting down"),
        FilterFailure::Outdated(_) => {
            format!("rswarm is too old for the requested options on {nodes}")
        }
        FilterFailure::Constraint(text) => format!("{text} does not hold on {nodes}"),
        FilterFailure::Platform => format!("unsupported platform on {nodes}"),
        FilterFailure::Taint(taint) => format!("taint {taint} is not tolerated on {nodes}"),
        FilterFailure::Device(name) => format!("there is no device {name} on {nodes}"),
        FilterFailure::DiskPressure => format!("disk pressure on {nodes}"),
        FilterFailure::Affinity(rule) => format!("{rule} on {nodes}"),
        FilterFailure::MaxPerNode(max) => format!("max replicas per node ({max}) reached on {nodes}"),
        FilterFailure::Cpus => format!("insufficient CPUs on {nodes}"),
        FilterFailure::Memory => format!("insufficient memory on {nodes}"),
        FilterFailure::Generic(kind) => format!("insufficient {kind} on {nodes}"),
        FilterFailure::HostPort(port) => format!("host port {port} already in use on {nodes}"),
        FilterFailure::Volume(files) => format!("{files}, not on {nodes}"),
        FilterFailure::VolumeUnavailable(reason) => format!("waiting for its data: {reason}"),
    }
}

impl fmt::Display for FilterFailures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.message().as_slice() {
            [] => f.write_str("no suitable node (the cluster has no nodes)"),
            text => write!(f, "no suitable node ({})", text.join("; ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::legacy;
    use crate::testing::{Testbed, spec};

    #[test]
    fn the_metric_label_is_the_same_from_the_code_and_from_the_message() {
        for (failure, word) in [
            (FilterFailure::NotReady, "node"),
            (FilterFailure::Paused, "node"),
            (FilterFailure::Drained, "node"),
            (FilterFailure::ShuttingDown, "node"),
            (FilterFailure::Outdated(3), "version"),
            (FilterFailure::Constraint("node.role==worker".into()), "constraint"),
            (FilterFailure::Platform, "platform"),
            (FilterFailure::Taint("gpu=yes:NoSchedule".into()), "taint"),
            (FilterFailure::Device("vendor.com/gpu=0".into()), "device"),
            (FilterFailure::Affinity("no task of db runs".into()), "other"),
            (FilterFailure::DiskPressure, "disk"),
            (FilterFailure::MaxPerNode(2), "max-per-node"),
            (FilterFailure::Cpus, "cpus"),
            (FilterFailure::Memory, "memory"),
            (FilterFailure::Generic("gpu".into()), "resources"),
            (FilterFailure::HostPort(80), "port"),
            (FilterFailure::Volume("the volume data is on n1".into()), "volume"),
        ] {
            for count in [1, 2] {
                let text = describe_with_count(&failure, count);
                assert_eq!(
                    (failure.pending_reason().word(), legacy::parse_pending_reason(&text).word()),
                    (word, word),
                    "{text}"
                );
            }
        }
        let several = "no suitable node (1 node is drained; insufficient memory on 2 nodes; n2 lacks 12 MiB)";
        assert_eq!(legacy::parse_pending_reason(several), PendingReason::Memory);
    }

    #[test]
    fn a_pending_task_has_a_reason_code_once_the_feature_level_allows_it() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let mut web = spec("web", 1);
        std::sync::Arc::make_mut(&mut web.task).resources.reservations.memory_bytes = 1 << 30;
        let service = testbed.service(web);
        testbed.tick();
        let task = testbed.tasks(service).remove(0);
        assert_eq!(
            (task.status.pending_reason, legacy::parse_pending_reason(&task.note)),
            (None, PendingReason::Memory)
        );
        testbed.upgrade();
        testbed.tick();
        assert_eq!(testbed.tasks(service)[0].status.pending_reason, Some(PendingReason::Memory));
        testbed.node("n2", 2048);
        testbed.tick();
        assert_eq!(testbed.tasks(service)[0].status.pending_reason, None);
    }
}
