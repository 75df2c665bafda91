//! `rswarm service ps web`

use crate::output::table::capitalize;
use crate::output::{ListFormat, ListOptions, Struct, filter, units};
use crate::{Context, pb, usage};
use anyhow::Result;
use rswarm_client::{Client, decode_all};
use rswarm_control::model::{Desired, Observed, PortMode, Service, Slot, Task};
use rswarm_control::{ServiceId, rules::health};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

/// List the tasks of services
#[derive(Debug, clap::Args)]
pub struct Ps {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    options: PsOptions,
}

/// The options of `service ps` and `node ps`.
#[derive(Debug, Default, clap::Args)]
pub struct PsOptions {
    #[command(flatten)]
    list: ListOptions,
    /// Do not truncate errors or image digests
    #[arg(long)]
    no_trunc: bool,
    /// Do not map IDs to names
    #[arg(long)]
    no_resolve: bool,
    /// Show each task's reservations and current usage
    #[arg(long)]
    usage: bool,
    #[arg(skip)]
    has_ingress_ports: bool,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("DesiredState", "DESIRED STATE"),
        ("CurrentState", "CURRENT STATE"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
        ("ReservedCPUs", "RESERVED CPUS"),
        ("UsedCPUs", "USED"),
        ("ReservedMemory", "RESERVED MEMORY"),
        ("UsedMemory", "USED"),
        ("PIDs", "PIDS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t{{.Error}}\t{{.Ports}}",
    raw_template: "id: {{.ID}}\nname: {{.Name}}\nimage: {{.Image}}\nnode: {{.Node}}\ndesired_state: {{.DesiredState}}\n\
          current_state: {{.CurrentState}}\nerror: {{.Error}}\nports: {{.Ports}}\n",
};

/// The number of leading columns that need no usage data. The remaining columns are filled only on request.
const BASE_COLUMN_COUNT: usize = 8;

/// The table that `--usage` prints.
const USAGE_LISTING: ListFormat = ListFormat {
    columns: LISTING.columns,
    table: "{{.ID}}\t{{.Name}}\t{{.Node}}\t{{.CurrentState}}\t{{.ReservedCPUs}}\t{{.UsedCPUs}}\t\
            {{.ReservedMemory}}\t{{.UsedMemory}}\t{{.PIDs}}",
    raw_template: LISTING.raw_template,
};

/// The default length at which errors are truncated, in characters.
const MAX_ERROR_CHARS: usize = 30;

impl Ps {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        self.options.validate_filters()?;
        let request = pb::ListTasksRequest { services: self.services, ..Default::default() };
        let mut client = cx.client().await?;
        let tasks = client.tasks(request).await?;
        print(cx, &mut client, tasks, self.options).await
    }
}

impl PsOptions {
    /// Lists all published ports, as Compose does. Swarm lists only those in host mode.
    pub fn with_ingress_ports(self) -> Self {
        Self { has_ingress_ports: true, ..self }
    }

    pub fn validate_filters(&self) -> Result<()> {
        filter::validate_keys(&self.list.filters, &["id", "name", "node", "desired-state"])?;
        // `accepted` never matches a task here, but is allowed because Docker allows it as a filter value.
        let states = ["running", "shutdown", "accepted", "ready", "remove"];
        filter::validate_values(&self.list.filters, "desired-state", &states)
    }
}

pub async fn print(
    cx: &mut Context,
    client: &mut Client,
    response: pb::ListTasksResponse,
    mut options: PsOptions,
) -> Result<()> {
    options.list.age = cx.response_age();
    for filter in options.list.filters.iter_mut().filter(|filter| filter.key == "node") {
        if response.node_names.values().all(|name| *name != filter.value) {
            filter.value = client.resolve_node_name(&filter.value).await?;
            // Old tasks may name a node that was removed.
            if !response.tasks.iter().any(|task| task.node.starts_with(&filter.value)) {
                crate::node_name::check_exists(client, &filter.value).await?;
            }
        }
    }
    let tasks = decode_all(response.tasks)?;
    let usage_fields = LISTING.columns[BASE_COLUMN_COUNT..].iter().map(|(name, _)| *name);
    let used = if options.usage || usage::uses_any_field(options.list.format.as_deref(), usage_fields) {
        Some(fetch_task_usage(client, &tasks).await)
    } else {
        None
    };
    let modes: &[PortMode] =
        if options.has_ingress_ports { &[PortMode::Ingress, PortMode::Host] } else { &[PortMode::Host] };
    let ports = fetch_ports(client, &tasks, modes).await?;
    let node_info = NodeInfo {
        names_by_id: response.node_names,
        lost_ids: response.lost_nodes.into_iter().collect(),
        ports,
    };
    let now_ms = cx.cluster_now_ms().await;
    cx.print(&render(tasks, &node_info, used.as_ref(), now_ms, &options)?)?;
    for blocked in response.held.iter().filter(|_| !options.list.quiet) {
        writeln!(cx.err, "{blocked}")?;
    }
    Ok(())
}

/// Node details for the task list: names, lost nodes and host-mode ports.
#[derive(Default)]
struct NodeInfo {
    /// The names of nodes by id.
    names_by_id: BTreeMap<String, String>,
    /// The ids of lost nodes.
    lost_ids: BTreeSet<String>,
    ports: HostPorts,
}

/// The host-mode ports of each service, which are published only on the nodes of its tasks.
pub type HostPorts = BTreeMap<ServiceId, String>;

/// Fetches the host-mode ports of the services that have running tasks.
pub async fn fetch_host_ports(client: &mut Client, tasks: &[Task]) -> Result<HostPorts> {
    fetch_ports(client, tasks, &[PortMode::Host]).await
}

async fn fetch_ports(client: &mut Client, tasks: &[Task], modes: &[PortMode]) -> Result<HostPorts> {
    if !tasks.iter().any(|task| task.observed == Observed::Running) {
        return Ok(HostPorts::new());
    }
    // A task may outlive its service, so list all services instead of requesting them by ID.
    let services: Vec<Service> = decode_all(client.services(&[]).await?.services)?;
    let describe = |service: &Service| {
        let lists = modes.iter().map(|mode| super::ls::format_ports(service, *mode));
        lists.filter(|list| !list.is_empty()).collect::<Vec<_>>().join(", ")
    };
    Ok(services.iter().map(|service| (service.id, describe(service))).collect())
}

/// The resources that running tasks use, by task id.
type UsageByTask = BTreeMap<String, pb::Used>;

/// Fetches the resource usage of running tasks, querying each node once.
async fn fetch_task_usage(client: &mut Client, tasks: &[Task]) -> UsageByTask {
    let running = tasks.iter().filter(|task| task.observed == Observed::Running);
    let nodes: BTreeSet<String> = running.filter_map(|task| Some(task.node?.to_string())).collect();
    if nodes.is_empty() {
        return UsageByTask::new();
    }
    let request = pb::UseRequest { tasks: true, ..Default::default() };
    let nodes = usage::fetch_node_usage(client, nodes.into_iter().collect(), request).await;
    nodes.into_values().filter_map(|node| Some(node.r#use?.each)).flatten().collect()
}

fn with_usage(row: Struct, task: &Task, used: Option<&pb::Used>) -> Struct {
    let reserved = task.spec.total_reservations();
    let format_usage = |text: fn(&pb::Used) -> String| used.map_or("--".to_owned(), text);
    row.with("ReservedCPUs", units::format_cpus(reserved.nano_cpus))
        .with("UsedCPUs", format_usage(|used| usage::format_rounded_cpus(used.nano_cpus)))
        .with("ReservedMemory", units::format_memory(reserved.memory_bytes))
        .with("UsedMemory", format_usage(|used| units::format_memory(used.memory_bytes)))
        .with("PIDs", format_usage(|used| used.pids.to_string()))
}

fn render(
    mut tasks: Vec<Task>,
    node_info: &NodeInfo,
    used: Option<&UsageByTask>,
    now_ms: u64,
    options: &PsOptions,
) -> Result<String> {
    let node = |task: &Task| {
        let id = task.node.map(|node| node.to_string()).unwrap_or_default();
        if options.no_resolve { id } else { node_info.names_by_id.get(&id).cloned().unwrap_or(id) }
    };
    let filters = &options.list.filters;
    tasks.retain(|task| {
        filter::matches_any(filters, "id", |id| task.id.to_string().starts_with(id))
            && filter::matches_any(filters, "name", |name| task.name().starts_with(name))
            && filter::matches_any(filters, "node", |value| {
                let id = task.node.map(|id| id.to_string());
                node(task) == value
                    || id.is_some_and(|id| {
                        id.starts_with(value)
                            || node_info.names_by_id.get(&id).is_some_and(|name| name == value)
                    })
            })
            && filter::matches_any(filters, "desired-state", |state| {
                desired_state(task).eq_ignore_ascii_case(state)
            })
    });
    // Sort by service and slot, and within a slot from the newest task to the oldest.
    tasks.sort_by(|a, b| slot_key(a).cmp(&slot_key(b)).then(b.meta.number.cmp(&a.meta.number)));
    let mut before = None;
    let mut rows = Vec::new();
    for task in &tasks {
        let history = before == Some(slot_key(task));
        before = Some(slot_key(task));
        let name = if options.no_resolve { format!("{}.{}", task.service, task.slot) } else { task.name() };
        let name = if history && !options.list.quiet { format!(" \\_ {name}") } else { name };
        let is_lost =
            task.is_live() && task.node.is_some_and(|id| node_info.lost_ids.contains(&id.to_string()));
        let mut row = table_row(task, &name, &node(task), is_lost, now_ms, options.no_trunc);
        if let Some(ports) = node_info.ports.get(&task.service).filter(|_| task.observed == Observed::Running)
        {
            row.set("Ports", ports);
        }
        rows.push(match used {
            Some(used) => with_usage(row, task, used.get(&task.id.to_string())),
            None => row,
        });
    }
    if used.is_some() { &USAGE_LISTING } else { &LISTING }.print(&rows, "ID", &options.list)
}

fn slot_key(task: &Task) -> (&str, rswarm_control::ServiceId, Slot) {
    (&task.service_name, task.service, task.slot)
}

fn table_row(task: &Task, name: &str, node: &str, is_lost: bool, now_ms: u64, no_trunc: bool) -> Struct {
    let container = task.spec.containers.first();
    let image =
        container.map(|container| if no_trunc { container.pinned_image() } else { container.image.clone() });
    let image = image.unwrap_or_default();
    let image = if no_trunc { image.as_str() } else { super::ls::without_digest(&image) };
    let current = format!(
        "{} {}",
        capitalize(&task.observed.to_string()),
        units::format_time_ago(task.status.at.0, now_ms).to_lowercase()
    );
    let current = match health::health_text(task) {
        // Point out a lost node, because the state comes from its last report and may be stale.
        _ if is_lost => format!("{current} (node lost)"),
        Some(badge) => format!("{current} {badge}"),
        None => current,
    };
    Struct::new("task")
        .with("CurrentState", current + &task.container_summary())
        .with("DesiredState", desired_state(task))
        .with("Error", format_task_error(task, no_trunc))
        .with("ID", task.id.to_string())
        .with("Image", image)
        .with("Name", name)
        .with("Node", node)
        .with("Ports", "")
}

/// The desired state to display. An exited task is shown as `Shutdown`, because it never runs again even if nothing
/// replaces it.
fn desired_state(task: &Task) -> &'static str {
    match task.desired {
        Desired::Running if !task.is_live() => "Shutdown",
        Desired::Ready => "Ready",
        Desired::Running => "Running",
        Desired::Shutdown => "Shutdown",
        Desired::Remove => "Remove",
    }
}

/// The task's error, or the reason why it waits.
fn format_task_error(task: &Task, no_trunc: bool) -> String {
    let message = match (task.status.error.as_str(), task.status.exit_code) {
        ("", _) if task.is_live() && !task.note.is_empty() => task.note.clone(),
        ("", Some(code)) if code != 0 && task.observed == Observed::Failed => format!("exited with {code}"),
        (error, _) => error.to_owned(),
    };
    let message = message.replace('\n', " ");
    match (message.is_empty(), no_trunc || message.chars().count() <= MAX_ERROR_CHARS) {
        (true, _) => String::new(),
        (false, true) => format!("\"{message}\""),
        (false, false) => format!("\"{}…\"", message.chars().take(MAX_ERROR_CHARS - 1).collect::<String>()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;

    fn printed(options: &PsOptions) -> String {
        printed_with(None, options)
    }

    fn printed_with(used: Option<&UsageByTask>, options: &PsOptions) -> String {
        let mut failed = samples::sample_task(11, 1, Some(1), Desired::Shutdown, Observed::Failed);
        failed.status.error = "cannot find /usr/local/bin/serve in the image".into();
        let mut pending = samples::sample_task(13, 2, None, Desired::Running, Observed::Pending);
        pending.note = "no suitable node".into();
        let mut exited = samples::sample_task(10, 1, Some(2), Desired::Shutdown, Observed::Failed);
        exited.status.exit_code = Some(3);
        let tasks = vec![
            exited,
            failed,
            pending,
            samples::sample_task(12, 1, Some(2), Desired::Running, Observed::Running),
        ];
        render(tasks, &node_info(), used, samples::NOW_MS, options).expect("it renders")
    }

    fn node_info() -> NodeInfo {
        let names = [(1, "n1"), (2, "n2")]
            .map(|(id, name)| (rswarm_control::NodeId(id).to_string(), name.to_owned()));
        NodeInfo { names_by_id: names.into(), ..NodeInfo::default() }
    }

    #[test]
    fn a_task_on_a_lost_node_is_marked_as_such() {
        let task =
            |id, node| samples::sample_task(id, id as u32, Some(node), Desired::Running, Observed::Running);
        let mut node_info = node_info();
        node_info.lost_ids.insert(rswarm_control::NodeId(2).to_string());
        let mut well = task(1, 2);
        well.status.health = rswarm_control::model::Health::Healthy;
        let list =
            ListOptions { format: Some("{{.Name}} {{.CurrentState}}".into()), ..ListOptions::default() };
        let options = PsOptions { list, ..PsOptions::default() };
        let text =
            render(vec![well, task(2, 1)], &node_info, None, samples::NOW_MS, &options).expect("it renders");
        assert_eq!(text, "web.1 Running 3 minutes ago (node lost)\nweb.2 Running 3 minutes ago\n");
    }

    #[test]
    fn running_tasks_show_the_ports_of_their_node() {
        let mut service = samples::sample_service("web");
        service.endpoint.ports[0].mode = PortMode::Host;
        let ports = [(service.id, super::super::ls::format_ports(&service, PortMode::Host))].into();
        let tasks = [Observed::Running, Observed::Pending]
            .map(|observed| samples::sample_task(1, 1, Some(1), Desired::Running, observed));
        let list = ListOptions { format: Some("{{.Ports}}".into()), ..ListOptions::default() };
        let node_info = NodeInfo { ports, ..node_info() };
        let options = PsOptions { list, ..PsOptions::default() };
        let text = render(Vec::from(tasks), &node_info, None, samples::NOW_MS, &options).expect("it renders");
        assert_eq!(text, "*:8080->80/tcp\n\n");
    }

    #[test]
    fn tasks_are_listed_with_their_history() {
        expect![[r#"
            ID              NAME        IMAGE           NODE      DESIRED STATE   CURRENT STATE           ERROR                              PORTS
            000000000000c   web.1       rswarm/demo:1   n2        Running         Running 3 minutes ago
            000000000000b    \_ web.1   rswarm/demo:1   n1        Shutdown        Failed 3 minutes ago    "cannot find /usr/local/bin/se…"
            000000000000a    \_ web.1   rswarm/demo:1   n2        Shutdown        Failed 3 minutes ago    "exited with 3"
            000000000000d   web.2       rswarm/demo:1             Running         Pending 3 minutes ago   "no suitable node"
        "#]]
        .assert_eq(&printed(&PsOptions::default()));
    }

    #[test]
    fn errors_are_untruncated_on_request() {
        let list = ListOptions {
            format: Some("{{.Image}} {{.Error}}".into()),
            filters: vec!["node=n1".parse().expect("a filter")],
            ..ListOptions::default()
        };
        let options = PsOptions { list, no_trunc: true, ..PsOptions::default() };
        expect![[r#"
            rswarm/demo:1@sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb "cannot find /usr/local/bin/serve in the image"
        "#]]
        .assert_eq(&printed(&options));
    }

    #[test]
    fn usage_is_listed_on_request() {
        let used = pb::Used { nano_cpus: 246_000_000, memory_bytes: 1 << 20, pids: 3 };
        let used = UsageByTask::from([("000000000000c".to_owned(), used)]);
        let list = ListOptions {
            format: Some("{{.ID}} {{.ReservedCPUs}} {{.UsedCPUs}} {{.UsedMemory}} {{.PIDs}}".into()),
            filters: vec!["desired-state=running".parse().expect("a filter")],
            ..ListOptions::default()
        };
        let options = PsOptions { list, ..PsOptions::default() };
        let text = printed_with(Some(&used), &options);
        assert_eq!(text, "000000000000c 0 0.25 1MiB 3\n000000000000d 0 -- -- --\n");
    }

    #[test]
    fn filters_select_tasks() {
        let list = ListOptions {
            quiet: true,
            filters: vec!["desired-state=running".parse().expect("a filter")],
            ..ListOptions::default()
        };
        let options = PsOptions { list, ..PsOptions::default() };
        assert_eq!(printed(&options), "000000000000c\n000000000000d\n");
    }

    #[test]
    fn the_desired_state_of_a_terminated_task_is_shutdown() {
        let ended =
            |observed| desired_state(&samples::sample_task(1, 1, Some(1), Desired::Running, observed));
        assert_eq!([ended(Observed::Failed), ended(Observed::Completed)], ["Shutdown"; 2]);
        assert_eq!(ended(Observed::Running), "Running");
    }
}
