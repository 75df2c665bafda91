//! `rswarm node ls`

use super::{availability_name, list_nodes, status_name};
use crate::output::{ListFormat, ListOptions, Struct, filter, natural_cmp};
use crate::usage::{self, NodeUsages};
use crate::{Context, pb};
use anyhow::Result;
use rswarm_control::model::{Node, Role};

/// List nodes in the cluster
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
    /// Show each node's capacity, reservations and current usage
    #[arg(long)]
    usage: bool,
}

/// The columns of the list of nodes.
pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Self", ""),
        ("Hostname", "HOSTNAME"),
        ("Status", "STATUS"),
        ("Availability", "AVAILABILITY"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("EngineVersion", "ENGINE VERSION"),
        ("TLSStatus", "TLS STATUS"),
        ("CPUs", "CPUS"),
        ("ReservedCPUs", "RESERVED"),
        ("UsedCPUs", "USED"),
        ("TasksCPUs", "BY TASKS"),
        ("Memory", "MEMORY"),
        ("ReservedMemory", "RESERVED"),
        ("UsedMemory", "USED"),
        ("TasksMemory", "BY TASKS"),
        ("PIDs", "PIDS"),
        ("MaxPIDs", "MAX PIDS"),
        ("TasksPIDs", "TASKS' PIDS"),
        ("Disk", "DISK"),
        ("FreeDisk", "FREE DISK"),
        ("ImagesDisk", "IMAGES"),
        ("VolumesDisk", "VOLUMES"),
        ("ContainersDisk", "CONTAINERS"),
    ],
    table: "{{.ID}} {{if .Self}}*{{else}} {{end}}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}\t\
            {{.ManagerStatus}}\t{{.EngineVersion}}",
    raw_template: "node_id: {{.ID}}\nhostname: {{.Hostname}}\nstatus: {{.Status}}\navailability: {{.Availability}}\n\
          manager_status: {{.ManagerStatus}}\n",
};

/// The number of leading columns that need no usage data. The remaining columns are filled only on request.
const BASE_COLUMN_COUNT: usize = 8;

/// The table that `--usage` prints.
const USAGE_LISTING: ListFormat = ListFormat {
    columns: LISTING.columns,
    table: "{{.ID}} {{if .Self}}*{{else}} {{end}}\t{{.Hostname}}\t{{.Status}}\t{{.CPUs}}\t{{.ReservedCPUs}}\t\
            {{.UsedCPUs}}\t{{.Memory}}\t{{.ReservedMemory}}\t{{.UsedMemory}}\t{{.PIDs}}\t{{.Disk}}\t{{.FreeDisk}}",
    raw_template: LISTING.raw_template,
};

const FILTER_KEYS: [&str; 8] =
    ["id", "label", "node.label", "name", "role", "status", "availability", "membership"];

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let filters = &self.options.filters;
        filter::validate_keys(filters, &FILTER_KEYS)?;
        filter::validate_values(filters, "role", &["manager", "worker"])?;
        filter::validate_values(filters, "status", &["ready", "suspect", "down", "left", "unknown"])?;
        filter::validate_values(filters, "availability", &["active", "pause", "drain"])?;
        filter::validate_values(filters, "membership", &["accepted", "pending"])?;
        let mut client = cx.client().await?;
        let (nodes, response) = list_nodes(&mut client).await?;
        let format = self.options.format.as_deref();
        let usage_columns = LISTING.columns[BASE_COLUMN_COUNT..].iter().map(|(name, _)| *name);
        let usages = if self.usage || usage::uses_any_field(format, usage_columns) {
            let tasks = client.tasks(pb::ListTasksRequest::default()).await?.tasks;
            let request = pb::UseRequest { files: usage::needs_disk_usage(format), ..Default::default() };
            Some(NodeUsages::new(&tasks, usage::fetch_node_usage(&mut client, Vec::new(), request).await))
        } else {
            None
        };
        self.options.age = cx.response_age();
        cx.print(&render(nodes, &response, usages.as_ref(), &self.options)?)
    }
}

fn render(
    mut nodes: Vec<Node>,
    response: &pb::ListNodesResponse,
    usages: Option<&NodeUsages>,
    options: &ListOptions,
) -> Result<String> {
    let filters = &options.filters;
    nodes.retain(|node| {
        filter::matches_any(filters, "id", |id| node.id.to_string().starts_with(id))
            && filter::matches_any(filters, "name", |name| node.hostname.contains(name))
            && filter::matches_any(filters, "role", |role| node.role.to_string().eq_ignore_ascii_case(role))
            && filter::matches_any(filters, "status", |status| status_name(node.status).eq_ignore_ascii_case(status))
            && filter::matches_any(filters, "availability", |value| {
                availability_name(node.availability).eq_ignore_ascii_case(value)
            })
            // A join succeeds or fails immediately, so no membership is ever pending.
            && filter::matches_any(filters, "membership", |value| value.eq_ignore_ascii_case("accepted"))
            && filter::labels(filters, "label", &node.labels)
            && filter::labels(filters, "node.label", &node.labels)
    });
    nodes.sort_by(|a, b| natural_cmp(&a.hostname, &b.hostname).then(a.id.cmp(&b.id)));
    let row = |node: &Node| match usages {
        Some(usages) => usages.extend_row(table_row(node, response), node),
        None => table_row(node, response),
    };
    let rows: Vec<Struct> = nodes.iter().map(row).collect();
    if usages.is_some() { &USAGE_LISTING } else { &LISTING }.print(&rows, "ID", options)
}

fn table_row(node: &Node, response: &pb::ListNodesResponse) -> Struct {
    let id = node.id.to_string();
    Struct::new("node")
        .with("Availability", availability_name(node.availability))
        .with("EngineVersion", &node.description.engine_version)
        .with("Hostname", &node.hostname)
        .with("ID", &id)
        .with("ManagerStatus", manager_status(node, response))
        .with("Self", id == response.self_id)
        .with("Status", status_name(node.status))
        .with("TLSStatus", "Ready")
}

fn manager_status(node: &Node, response: &pb::ListNodesResponse) -> &'static str {
    let id = node.id.to_string();
    match node.role {
        Role::Worker if !response.demoted_voters.contains(&id) => "",
        _ if id == response.leader_id => "Leader",
        _ if response.reachable_managers.contains(&id) => "Reachable",
        _ => "Unreachable",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use crate::view::samples;
    use expect_test::expect;

    fn printed(options: &ListOptions) -> String {
        printed_with(None, options)
    }

    fn printed_with(usages: Option<&NodeUsages>, options: &ListOptions) -> String {
        let nodes = vec![
            samples::sample_node("n10", 10),
            samples::sample_node("n2", 2),
            samples::sample_node("n1", 1),
        ];
        let response = pb::ListNodesResponse {
            self_id: nodes[2].id.to_string(),
            leader_id: nodes[1].id.to_string(),
            reachable_managers: vec![nodes[2].id.to_string()],
            ..Default::default()
        };
        render(nodes, &response, usages, options).expect("it renders")
    }

    #[test]
    fn nodes_are_listed() {
        expect![[r"
            ID                HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION
            0000000000001 *   n1         Ready     Active         Reachable        0.1.0
            0000000000002     n2         Ready     Active         Leader           0.1.0
            000000000000a     n10        Ready     Active                          0.1.0
        "]]
        .assert_eq(&printed(&ListOptions::default()));
    }

    #[test]
    fn usage_is_listed_on_request() {
        let usages = usage::tests::sample();
        expect![[r"
            ID                HOSTNAME   STATUS    CPUS      RESERVED   USED      MEMORY    RESERVED   USED      PIDS      DISK      FREE DISK
            0000000000001 *   n1         Ready     2         0          1.23      4GiB      0B         3GiB      345       100GB     40GB
            0000000000002     n2         Ready     2         0          --        4GiB      0B         --        --        --        --
            000000000000a     n10        Ready     2         0          --        4GiB      0B         --        --        --        --
        "]]
        .assert_eq(&printed_with(Some(&usages), &ListOptions::default()));
        let format = Some("{{.Hostname}} {{.TasksCPUs}} {{.TasksPIDs}}/{{.MaxPIDs}} {{.ImagesDisk}}".into());
        let options = ListOptions { format, ..ListOptions::default() };
        assert!(printed_with(Some(&usages), &options).starts_with("n1 0.25 7/32768 187MB\nn2 -- --/-- --\n"));
    }

    #[test]
    fn options_filter_and_format_the_list() {
        let with = |options: &[&str]| printed(&arguments(["ls"].iter().chain(options)).expect("options"));
        assert_eq!(with(&["-q", "-f", "role=worker", "-f", "membership=accepted"]), "000000000000a\n");
        assert_eq!(with(&["-q", "-f", "membership=pending"]), "");
        assert_eq!(with(&["--filter", "name=n1", "--format", "{{.Hostname}}"]), "n1\nn10\n");
        assert_eq!(
            with(&["-f", "id=0000000000001", "--format", "json"]),
            "{\"Availability\":\"Active\",\"EngineVersion\":\"0.1.0\",\"Hostname\":\"n1\",\"ID\":\"0000000000001\",\
             \"ManagerStatus\":\"Reachable\",\"Self\":true,\"Status\":\"Ready\",\"TLSStatus\":\"Ready\"}\n"
        );
    }
}
