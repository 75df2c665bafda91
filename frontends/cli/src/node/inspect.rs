//! `rswarm node inspect self`

use super::{find, list_nodes};
use crate::output::{Value, inspect, units};
use crate::usage::{self, NodeUsages};
use crate::view::node::Manager;
use crate::{Client, Context, pb, view};
use anyhow::Result;
use rswarm_control::model::{Node, Role, format_generic_resources};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Display detailed information on nodes
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Hostnames, IDs, ID prefixes or `self`
    #[arg(required = true, value_name = "NODE")]
    pub(super) nodes: Vec<String>,
    /// `json`, or a template such as '{{.Description.Hostname}}'
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "pretty")]
    format: Option<String>,
    /// Print in a human-readable format
    #[arg(long)]
    pretty: bool,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let (nodes, response) = list_nodes(&mut client).await?;
        let selected = self.nodes.iter().map(|name| find(&nodes, &response.self_id, name));
        let selected: Vec<&Node> = selected.collect::<Result<_, _>>()?;
        let ids: Vec<String> = selected.iter().map(|node| node.id.to_string()).collect();
        let tasks =
            client.tasks(pb::ListTasksRequest { nodes: ids.clone(), ..Default::default() }).await?.tasks;
        let shows_all_fields = self.pretty || matches!(self.format.as_deref(), None | Some("json"));
        // Skip usage with `--stale`: the leader collects it, and there may be no leader.
        let measured = if cx.stale_read_age.is_none()
            && (shows_all_fields || usage::uses_any_field(self.format.as_deref(), ["Usage"]))
        {
            usage::fetch_node_usage(&mut client, ids, pb::UseRequest { files: true, ..Default::default() })
                .await
        } else {
            BTreeMap::new()
        };
        let usages = NodeUsages::new(&tasks, measured);
        let text = if self.pretty {
            let pretty = |node: &&Node| {
                format_pretty(
                    node,
                    manager_status(node, &response),
                    &remaining_tasks(node, &response),
                    &usages,
                )
            };
            selected.iter().map(pretty).collect::<Result<Vec<_>, _>>()?.join("\n")
        } else {
            let view = |node: &Node| {
                view::node::node_view(
                    node,
                    manager_status(node, &response),
                    &remaining_tasks(node, &response),
                    Some(&usages),
                )
            };
            let views: Vec<_> = selected
                .iter()
                .map(|node| inspect::with_response_age(view(node), cx.response_age()))
                .collect();
            inspect::print(&views, self.format.as_deref())?
        };
        cx.print(&text)
    }
}

/// Returns the `inspect` output of the matching node, without resource usage, and whether `name` matched exactly rather
/// than as an ID prefix.
pub async fn find_view(client: &mut Client, name: &str) -> Result<Option<(Value, bool)>> {
    let (nodes, response) = list_nodes(client).await?;
    let Ok(node) = find(&nodes, &response.self_id, name) else { return Ok(None) };
    let view =
        view::node::node_view(node, manager_status(node, &response), &remaining_tasks(node, &response), None);
    Ok(Some((view, name == "self" || node.hostname == name || node.id.to_string() == name)))
}

fn manager_status(node: &Node, response: &pb::ListNodesResponse) -> Option<Manager> {
    let id = node.id.to_string();
    let leader = id == response.leader_id;
    (node.role == Role::Manager)
        .then(|| Manager { leader, reachable: leader || response.reachable_managers.contains(&id) })
}

/// The tasks that are still on a drained node, with the reasons.
fn remaining_tasks<'a>(node: &Node, response: &'a pb::ListNodesResponse) -> Vec<&'a pb::Remaining> {
    let id = node.id.to_string();
    response.remaining.iter().filter(|task| task.node_id == id).collect()
}

fn format_pretty(
    node: &Node,
    manager: Option<Manager>,
    remaining: &[&pb::Remaining],
    usages: &NodeUsages,
) -> Result<String, std::fmt::Error> {
    let reserved = usages.reserved_on(node);
    let mut text = String::new();
    writeln!(text, "ID:\t\t\t{}", node.id)?;
    if !node.labels.is_empty() {
        writeln!(text, "Labels:")?;
        for (key, value) in &node.labels {
            writeln!(text, " - {key}={value}")?;
        }
    }
    if !node.taints.is_empty() {
        writeln!(text, "Taints:")?;
        for taint in &node.taints {
            writeln!(text, " - {taint}")?;
        }
    }
    writeln!(text, "Hostname:\t\t{}", node.hostname)?;
    writeln!(
        text,
        "Joined at:\t\t{}",
        units::format_go_time(node.meta.created_at.0.saturating_mul(1_000_000))
    )?;
    writeln!(text, "Status:")?;
    writeln!(text, " State:\t\t\t{}", super::status_name(node.status))?;
    if !node.message.is_empty() {
        writeln!(text, " Message:\t\t{}", node.message)?;
    }
    writeln!(text, " Availability:\t\t{}", super::availability_name(node.availability))?;
    writeln!(text, " Address:\t\t{}", node.addr)?;
    if !remaining.is_empty() {
        writeln!(text, "Tasks left to drain:")?;
        for task in remaining {
            writeln!(text, " - {}: {}", task.name, task.why)?;
        }
    }
    if let Some(manager) = manager {
        writeln!(text, "Manager Status:")?;
        writeln!(text, " Raft Status:\t\t{}", if manager.reachable { "Reachable" } else { "Unreachable" })?;
        writeln!(text, " Leader:\t\t{}", if manager.leader { "Yes" } else { "No" })?;
    }
    let description = &node.description;
    writeln!(text, "Platform:")?;
    writeln!(text, " Operating System:\t{}", description.os)?;
    writeln!(text, " Architecture:\t\t{}", description.arch)?;
    writeln!(text, " Kernel:\t\t{}", description.kernel)?;
    writeln!(text, "Resources:")?;
    writeln!(text, " CPUs:\t\t\t{}", units::format_cpus(description.capacity.nano_cpus))?;
    writeln!(text, " Memory:\t\t{}", units::format_memory(description.capacity.memory_bytes))?;
    writeln!(text, " Reserved CPUs:\t\t{}", units::format_cpus(reserved.nano_cpus))?;
    writeln!(text, " Reserved Memory:\t{}", units::format_memory(reserved.memory_bytes))?;
    for resource in format_generic_resources(&description.generic) {
        writeln!(text, " Generic:\t\t{resource}")?;
    }
    for device in &description.devices {
        writeln!(text, " Device:\t\t{device}")?;
    }
    let usage_lines = usages.pretty_lines(node);
    if !usage_lines.is_empty() {
        writeln!(text, "In Use:")?;
        for (name, what) in usage_lines {
            writeln!(text, " {name}:{}{what}", if name.len() < 7 { "\t\t\t" } else { "\t\t" })?;
        }
    }
    if !description.labels.is_empty() {
        writeln!(text, "Engine Labels:")?;
        for (key, value) in &description.labels {
            writeln!(text, " - {key}={value}")?;
        }
    }
    writeln!(text, "Engine Version:\t\t{}", description.engine_version)?;
    for warning in &description.warnings {
        writeln!(text, "Warning:\t\t{warning}")?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;

    #[test]
    fn a_node_is_pretty_printed() {
        let mut node = samples::sample_node("n1", 1);
        node.description.warnings = vec!["cannot enforce memory limits".into()];
        let text = format_pretty(
            &node,
            Some(Manager { leader: true, reachable: true }),
            &[],
            &NodeUsages::default(),
        );
        let text = text.expect("it renders");
        expect![[r"
            ID:			0000000000001
            Hostname:		n1
            Joined at:		2026-11-20 23:04:07 +0000 UTC
            Status:
             State:			Ready
             Availability:		Active
             Address:		10.0.0.1:2377
            Manager Status:
             Raft Status:		Reachable
             Leader:		Yes
            Platform:
             Operating System:	linux
             Architecture:		x86_64
             Kernel:		6.1.0
            Resources:
             CPUs:			2
             Memory:		4GiB
             Reserved CPUs:		0
             Reserved Memory:	0B
            Engine Version:		0.1.0
            Warning:		cannot enforce memory limits
        "]]
        .assert_eq(&text);
    }

    #[test]
    fn usage_is_shown_or_the_reason_why_it_is_unknown() {
        let usages = usage::tests::sample();
        let text = format_pretty(&samples::sample_node("n1", 1), None, &[], &usages).expect("it renders");
        let usage_lines = text.split_once("In Use:\n").expect("it is told").1;
        expect![[r"
             CPUs:			1.23 of 2 (0.25 by tasks)
             Memory:			3GiB of 4GiB (64MiB by tasks)
             PIDs:			345 of 32768 (7 by tasks)
             Images:			187MB, 40GB of 100GB free
             Volumes:		--, 40GB of 100GB free
             Huge Pages:		12MiB of 16MiB in pages of 2MB
            Engine Version:		0.1.0
        "]]
        .assert_eq(usage_lines);
        let node = samples::sample_node("n2", 2);
        let text = format_pretty(&node, None, &[], &usages).expect("it renders");
        assert!(text.contains("In Use:\n Error:\t\t\tit is down\n"), "{text}");
        let json = view::node::node_view(&node, None, &[], Some(&usages)).to_json();
        assert!(json.contains(r#""Usage":{"Trouble":"it is down"}"#), "{json}");
        let json = view::node::node_view(&samples::sample_node("n1", 1), None, &[], Some(&usages)).to_json();
        let part =
            r#""Usage":{"Machine":{"NanoCPUs":1234567890,"MemoryBytes":3221225472,"Pids":345},"Total""#;
        assert!(json.contains(part), "{json}");
        assert!(
            json.contains(r#"{"Of":"volumes","TotalBytes":100000000000,"FreeBytes":40000000000}"#),
            "{json}"
        );
    }

    #[test]
    fn a_drained_node_lists_its_remaining_tasks() {
        let node = samples::sample_node("n1", 1);
        let left = |node_id: &Node, name: &str| pb::Remaining {
            node_id: node_id.id.to_string(),
            task_id: "0000000000009".into(),
            name: name.into(),
            why: "it is being stopped".into(),
        };
        let remaining_all = vec![left(&node, "web.1"), left(&samples::sample_node("n2", 2), "web.2")];
        let response = pb::ListNodesResponse { remaining: remaining_all, ..Default::default() };
        let left = remaining_tasks(&node, &response);
        let text = format_pretty(&node, None, &left, &NodeUsages::default()).expect("it renders");
        assert!(text.contains("Tasks left to drain:\n - web.1: it is being stopped\nPlatform"), "{text}");
        let json = view::node::node_view(&node, None, &left, None).to_json();
        let part = r#""Remaining":[{"Task":"web.1","TaskID":"0000000000009","Why":"it is being stopped"}]"#;
        assert!(json.contains(part), "{json}");
    }
}
