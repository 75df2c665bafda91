//! The headroom section of `rswarm status`: whether the cluster can absorb the loss of any one node.

use crate::output::{Struct, Value};
use rswarm_proto::v1 as pb;
use std::fmt::Write as _;

/// The largest number of services that are listed; the rest are only counted.
const LINES_MAX: usize = 10;

/// Summarizes the cluster's spare capacity in one line; `None` if losing a node would not move any task.
pub(super) fn format_summary(spare: &pb::Spare) -> Option<String> {
    let pb::Spare { losses, examined, of, pinned_tasks } = spare;
    let subject = match (examined, of) {
        (_, 0) => return None,
        (examined, of) if examined < of => {
            format!("any of the {examined} fullest nodes, of {of} with tasks")
        }
        _ => "any one node".into(),
    };
    Some(match losses.as_slice() {
        [] => match pinned_tasks {
            0 => format!("enough capacity to lose {subject}"),
            1 => format!("enough capacity to lose {subject}, but 1 task would wait for its node"),
            count => {
                format!("enough capacity to lose {subject}, but {count} tasks would wait for their nodes")
            }
        },
        [loss] => format!("losing {} would leave tasks unschedulable", loss.hostname),
        [first, .., last] if losses.len() == 2 => {
            format!("losing {} or {} would leave tasks unschedulable", first.hostname, last.hostname)
        }
        _ => format!("losing any of {} nodes would leave tasks unschedulable", losses.len()),
    })
}

/// The tasks that would be unschedulable after the loss of each node.
pub(super) fn write_details(text: &mut String, spare: &pb::Spare) {
    let lines = spare.losses.iter().flat_map(|loss| {
        loss.shortfalls.iter().map(|short| {
            let tasks = if short.tasks == 1 { "task" } else { "tasks" };
            format!("{}: {} {tasks} of {}: {}", loss.hostname, short.tasks, short.service, short.why)
        })
    });
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() {
        return;
    }
    text.push_str("\nUnschedulable if a node is lost:\n");
    for line in lines.iter().take(LINES_MAX) {
        let _ = writeln!(text, "  - {line}");
    }
    if lines.len() > LINES_MAX {
        let _ = writeln!(
            text,
            "  - and {} more; `rswarm status --format json` lists them all",
            lines.len() - LINES_MAX
        );
    }
}

pub(super) fn headroom_view(spare: &pb::Spare) -> Value {
    let short = |short: &pb::spare::Shortfall| {
        Struct::new("shortfall")
            .with("Service", &short.service)
            .with("Tasks", short.tasks)
            .with("Why", &short.why)
    };
    let loss = |loss: &pb::spare::Loss| {
        Struct::new("loss")
            .with("NodeID", &loss.node_id)
            .with("Hostname", &loss.hostname)
            .with("Shortfalls", Value::from(loss.shortfalls.iter().map(short).collect::<Vec<_>>()))
    };
    Struct::new("spare")
        .with("Losses", Value::from(spare.losses.iter().map(loss).collect::<Vec<_>>()))
        .with("Examined", spare.examined)
        .with("Of", spare.of)
        .with("PinnedTasks", spare.pinned_tasks)
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spare(hosts: &[&str], examined: u32, of: u32) -> pb::Spare {
        let short = |service: &str, tasks| pb::spare::Shortfall {
            service: service.into(),
            tasks,
            why: "no suitable node (n3 lacks 200 MiB)".into(),
        };
        let loss = |host: &&str| pb::spare::Loss {
            hostname: (*host).to_owned(),
            shortfalls: vec![short("db", 1), short("web", 3)],
            ..Default::default()
        };
        pb::Spare { losses: hosts.iter().map(loss).collect(), examined, of, pinned_tasks: 0 }
    }

    #[test]
    fn the_summary_names_nodes_whose_loss_leaves_tasks_unschedulable() {
        for (hosts, examined, of, output) in [
            (&[][..], 0, 0, None),
            (&[], 3, 3, Some("enough capacity to lose any one node")),
            (&[], 3, 9, Some("enough capacity to lose any of the 3 fullest nodes, of 9 with tasks")),
            (&["n1"], 3, 3, Some("losing n1 would leave tasks unschedulable")),
            (&["n1", "n2"], 3, 3, Some("losing n1 or n2 would leave tasks unschedulable")),
            (&["n1", "n2", "n3"], 3, 3, Some("losing any of 3 nodes would leave tasks unschedulable")),
        ] {
            assert_eq!(format_summary(&spare(hosts, examined, of)).as_deref(), output);
        }
        let pinned = format_summary(&pb::Spare { pinned_tasks: 1, ..spare(&[], 3, 3) });
        assert!(pinned.is_some_and(|line| line.ends_with("but 1 task would wait for its node")));
        let mut text = String::new();
        write_details(&mut text, &spare(&["n1", "n2", "n3", "n4", "n5", "n6"], 6, 6));
        assert!(text.contains("n1: 3 tasks of web: no suitable node (n3 lacks 200 MiB)"), "{text}");
        assert!(text.contains("n1: 1 task of db") && text.contains("and 2 more"), "{text}");
    }
}
