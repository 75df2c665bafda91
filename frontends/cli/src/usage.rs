//! Node capacity, reservations and actual usage. Usage is measured only for commands that display it.

use crate::output::units::{format_cpus, format_memory, size};
use crate::output::{Struct, Value};
use rswarm_client::Client;
use rswarm_control::model::{Node, Resources};
use rswarm_control::util::huge_pages;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;

/// The node list columns that require measuring disk usage.
const DISK_USAGE_COLUMNS: [&str; 3] = ["ImagesDisk", "VolumesDisk", "ContainersDisk"];
/// The filesystem that the `Disk` and `FreeDisk` columns describe.
const MAIN_DISK: &str = "images";
/// The text for an unknown value.
const UNKNOWN_PLACEHOLDER: &str = "--";

/// Resource usage by node ID.
#[derive(Debug, Default)]
pub struct NodeUsages {
    /// The reservations of tasks that have not exited.
    reservations: BTreeMap<String, Resources>,
    measurements: BTreeMap<String, pb::NodeUsage>,
}

/// Whether a `--format` template refers to any of `fields`.
pub fn uses_any_field<'a>(format: Option<&str>, fields: impl IntoIterator<Item = &'a str>) -> bool {
    let format = format.unwrap_or_default();
    let names = |field: &str| {
        let is_boundary = |rest: &str| !rest.starts_with(|next: char| next.is_ascii_alphanumeric());
        format.match_indices(&format!(".{field}")).any(|(at, found)| is_boundary(&format[at + found.len()..]))
    };
    fields.into_iter().any(names)
}

/// Whether a list in this format needs disk usage.
pub fn needs_disk_usage(format: Option<&str>) -> bool {
    format == Some("json") || uses_any_field(format, DISK_USAGE_COLUMNS)
}

/// Fetches the usage of the given nodes, or of all nodes if none are given. If a node cannot be measured, its entry
/// contains the reason. If the whole call fails, only the explicitly given nodes get an entry.
pub async fn fetch_node_usage(
    client: &mut Client,
    nodes: Vec<String>,
    query: pb::UseRequest,
) -> BTreeMap<String, pb::NodeUsage> {
    let request = pb::UsageRequest { nodes: nodes.clone(), ask: Some(query) };
    match client.diagnostics.usage(request).await {
        Ok(response) => {
            response.into_inner().nodes.into_iter().map(|usage| (usage.node.clone(), usage)).collect()
        }
        Err(status) => {
            let error = match status.code() {
                tonic::Code::Unimplemented => "the managers run an older version that does not report usage",
                _ => status.message(),
            };
            let unknown = |node: String| pb::NodeUsage { node, problem: error.to_owned(), r#use: None };
            nodes.into_iter().map(|node| (node.clone(), unknown(node))).collect()
        }
    }
}

impl NodeUsages {
    /// Combines task reservations with measured usage.
    pub fn new(tasks: &[pb::Task], measured: BTreeMap<String, pb::NodeUsage>) -> Self {
        let mut reserved: BTreeMap<String, Resources> = BTreeMap::new();
        for task in tasks.iter().filter(|task| task.observed() <= pb::Observed::Running) {
            let reservations = task.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.reservations);
            let group = task.spec.as_ref().filter(|spec| spec.containers.len() > 1);
            let group = group.and_then(|spec| rswarm_control::model::TaskSpec::try_from(spec.clone()).ok());
            let reservations = group
                .map(|spec| spec.total_reservations())
                .or(reservations.map(Resources::from))
                .unwrap_or_default();
            let sum = reserved.entry(task.node.clone()).or_default();
            sum.nano_cpus = sum.nano_cpus.saturating_add(reservations.nano_cpus);
            sum.memory_bytes = sum.memory_bytes.saturating_add(reservations.memory_bytes);
        }
        Self { reservations: reserved, measurements: measured }
    }

    /// The resources that tasks have reserved on a node.
    pub fn reserved_on(&self, node: &Node) -> Resources {
        self.reservations.get(&node.id.to_string()).copied().unwrap_or_default()
    }

    fn measured_on(&self, node: &Node) -> Option<&pb::NodeUse> {
        self.measurements.get(&node.id.to_string())?.r#use.as_ref()
    }

    /// Adds a node's capacity, reservations and use to its row in the list of nodes.
    pub fn extend_row(&self, row: Struct, node: &Node) -> Struct {
        let capacity = node.description.capacity;
        let reserved = self.reserved_on(node);
        let used = self.measured_on(node);
        let format_usage = |part: fn(&pb::NodeUse) -> Option<pb::Used>, text: fn(pb::Used) -> String| {
            used.and_then(part).map_or(UNKNOWN_PLACEHOLDER.to_owned(), text)
        };
        let disk = |name: &str, text: fn(&pb::DiskUse) -> Option<String>| {
            let disk = used.and_then(|used| used.disks.iter().find(|disk| disk.of == name));
            disk.and_then(text).unwrap_or(UNKNOWN_PLACEHOLDER.to_owned())
        };
        let used_size = |disk: &pb::DiskUse| disk.used_bytes.map(size);
        row.with("CPUs", format_cpus(capacity.nano_cpus))
            .with("ReservedCPUs", format_cpus(reserved.nano_cpus))
            .with("UsedCPUs", format_usage(|used| used.machine, |used| format_rounded_cpus(used.nano_cpus)))
            .with("TasksCPUs", format_usage(|used| used.tasks, |used| format_rounded_cpus(used.nano_cpus)))
            .with("Memory", format_memory(capacity.memory_bytes))
            .with("ReservedMemory", format_memory(reserved.memory_bytes))
            .with("UsedMemory", format_usage(|used| used.machine, |used| format_memory(used.memory_bytes)))
            .with("TasksMemory", format_usage(|used| used.tasks, |used| format_memory(used.memory_bytes)))
            .with("PIDs", format_usage(|used| used.machine, |used| used.pids.to_string()))
            .with("MaxPIDs", format_usage(|used| used.total, |used| used.pids.to_string()))
            .with("TasksPIDs", format_usage(|used| used.tasks, |used| used.pids.to_string()))
            .with("Disk", disk(MAIN_DISK, |disk| Some(size(disk.total_bytes))))
            .with("FreeDisk", disk(MAIN_DISK, |disk| Some(size(disk.free_bytes))))
            .with("ImagesDisk", disk("images", used_size))
            .with("VolumesDisk", disk("volumes", used_size))
            .with("ContainersDisk", disk("containers", used_size))
    }

    /// The field `Usage` of `node inspect`. `None` if the node was not measured.
    pub fn usage_view(&self, node: &Node) -> Option<Struct> {
        let measured = self.measurements.get(&node.id.to_string())?;
        let Some(used) = &measured.r#use else {
            return Some(Struct::new("Usage").with("Trouble", &measured.problem));
        };
        let view = |used: pb::Used| {
            Struct::new("Used")
                .with("NanoCPUs", used.nano_cpus)
                .with("MemoryBytes", used.memory_bytes)
                .with("Pids", used.pids)
        };
        let disk = |disk: &pb::DiskUse| {
            Struct::new("Disk")
                .with("Of", &disk.of)
                .with("TotalBytes", disk.total_bytes)
                .with("FreeBytes", disk.free_bytes)
                .with_nonempty("UsedBytes", disk.used_bytes)
        };
        let pages = |pages: &pb::HugePagesUse| {
            Struct::new("HugePages")
                .with("PageSize", huge_pages::name(pages.page_bytes))
                .with("TotalBytes", pages.total_bytes)
                .with("FreeBytes", pages.free_bytes)
        };
        let huge_pages: Vec<Value> = used.huge_pages.iter().map(|entry| pages(entry).into()).collect();
        let disks: Vec<Value> = used.disks.iter().map(|entry| disk(entry).into()).collect();
        Some(
            Struct::new("Usage")
                .with_nonempty("Machine", used.machine.map(view))
                .with_nonempty("Total", used.total.map(view))
                .with_nonempty("Tasks", used.tasks.map(view))
                .with("Disks", disks)
                .with("HugePages", huge_pages),
        )
    }

    /// A node's usage for `--pretty`, one item per line.
    pub fn pretty_lines(&self, node: &Node) -> Vec<(&'static str, String)> {
        let Some(measured) = self.measurements.get(&node.id.to_string()) else { return Vec::new() };
        let Some(used) = &measured.r#use else { return vec![("Error", measured.problem.clone())] };
        let tasks =
            |text: fn(pb::Used) -> String| used.tasks.map(|tasks| format!(" ({} by tasks)", text(tasks)));
        let machine = used.machine.unwrap_or_default();
        let total = used.total.unwrap_or_default();
        let join_parts =
            |total_text: String, by_tasks: Option<String>| total_text + &by_tasks.unwrap_or_default();
        let mut lines = vec![
            (
                "CPUs",
                join_parts(
                    format!("{} of {}", format_rounded_cpus(machine.nano_cpus), format_cpus(total.nano_cpus)),
                    tasks(|tasks| format_rounded_cpus(tasks.nano_cpus)),
                ),
            ),
            (
                "Memory",
                join_parts(
                    format!(
                        "{} of {}",
                        format_memory(machine.memory_bytes),
                        format_memory(total.memory_bytes)
                    ),
                    tasks(|tasks| format_memory(tasks.memory_bytes)),
                ),
            ),
            (
                "PIDs",
                join_parts(
                    format!("{} of {}", machine.pids, total.pids),
                    tasks(|tasks| tasks.pids.to_string()),
                ),
            ),
        ];
        for disk in &used.disks {
            let name = match disk.of.as_str() {
                "images" => "Images",
                "volumes" => "Volumes",
                _ => "Containers",
            };
            let used_size = disk.used_bytes.map_or(UNKNOWN_PLACEHOLDER.to_owned(), size);
            let free = format!("{} of {} free", size(disk.free_bytes), size(disk.total_bytes));
            lines.push((name, format!("{used_size}, {free}")));
        }
        for pages in used.huge_pages.iter().filter(|pages| pages.total_bytes > 0) {
            let used = format_memory(pages.total_bytes.saturating_sub(pages.free_bytes));
            let total = format_memory(pages.total_bytes);
            let size = huge_pages::name(pages.page_bytes);
            lines.push(("Huge Pages", format!("{used} of {total} in pages of {size}")));
        }
        lines
    }
}

/// Formats measured CPU usage, given in nano-CPUs, rounded to two decimal places.
pub fn format_rounded_cpus(nanos: u64) -> String {
    const NANOS_PER_CENTICPU: u64 = 10_000_000;
    format_cpus(nanos.saturating_add(NANOS_PER_CENTICPU / 2) / NANOS_PER_CENTICPU * NANOS_PER_CENTICPU)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::view::samples;

    /// The usage of the first node, and for the second the reason why it is unknown.
    pub fn sample() -> NodeUsages {
        let used = |nano_cpus, memory_bytes, pids| Some(pb::Used { nano_cpus, memory_bytes, pids });
        let disk = |of: &str, used_bytes| pb::DiskUse {
            of: of.into(),
            total_bytes: 100_000_000_000,
            free_bytes: 40_000_000_000,
            used_bytes,
        };
        let node_usage = pb::NodeUse {
            machine: used(1_234_567_890, 3 << 30, 345),
            total: used(2_000_000_000, 4 << 30, 32768),
            tasks: used(250_000_000, 64 << 20, 7),
            each: [(
                "000000000000c".to_owned(),
                pb::Used { nano_cpus: 246_000_000, memory_bytes: 1 << 20, pids: 3 },
            )]
            .into(),
            disks: vec![disk("images", Some(187_000_000)), disk("volumes", None)],
            http: None,
            traffic: Vec::new(),
            huge_pages: vec![pb::HugePagesUse {
                page_bytes: 2 << 20,
                total_bytes: 16 << 20,
                free_bytes: 4 << 20,
            }],
            history: None,
            namespaces: None,
            volumes: None,
        };
        let usage = |id: u64, error: &str, node_usage: Option<pb::NodeUse>| {
            let node = samples::sample_node("n", id).id.to_string();
            (node.clone(), pb::NodeUsage { node, problem: error.into(), r#use: node_usage })
        };
        let measured = [usage(1, "", Some(node_usage)), usage(2, "it is down", None)].into();
        NodeUsages::new(&[], measured)
    }

    #[test]
    fn reservations_count_until_their_tasks_have_ended() {
        let task = |node: &str, observed: pb::Observed| pb::Task {
            node: node.into(),
            observed: observed.into(),
            spec: Some(pb::TaskSpec {
                resources: Some(pb::TaskResources {
                    reservations: Some(pb::Resources { nano_cpus: 500_000_000, memory_bytes: 1 << 30 }),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let node = samples::sample_node("n1", 1);
        let node_id = node.id.to_string();
        let other_node_id = samples::sample_node("n2", 2).id.to_string();
        let tasks = [
            task(&node_id, pb::Observed::Running),
            task(&node_id, pb::Observed::Assigned),
            task(&node_id, pb::Observed::Failed),
            task(&other_node_id, pb::Observed::Running),
        ];
        let usages = NodeUsages::new(&tasks, BTreeMap::new());
        let one = Resources { nano_cpus: 1_000_000_000, memory_bytes: 2 << 30 };
        assert_eq!(usages.reserved_on(&node), one);
        assert_eq!(usages.reserved_on(&samples::sample_node("n3", 3)), Resources::default());
        assert_eq!(usages.usage_view(&node), None, "nobody asked");
    }

    #[test]
    fn a_format_is_searched_for_whole_names() {
        assert!(uses_any_field(Some("{{.ID}} {{.CPUs}}"), ["CPUs"]));
        assert!(uses_any_field(Some("{{json .Usage.Machine}}"), ["Usage"]));
        assert!(!uses_any_field(Some("{{.MemoryX}} Memory"), ["Memory"]));
        assert!(!uses_any_field(None, ["Memory"]));
        assert!(
            needs_disk_usage(Some("json"))
                && needs_disk_usage(Some("{{.ImagesDisk}}"))
                && !needs_disk_usage(Some("{{.Disk}}"))
        );
    }
}
