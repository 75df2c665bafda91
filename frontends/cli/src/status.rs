//! `rswarm status`

mod backups;
mod headroom;
mod problems;

use super::output::units::{self, humanize_duration};
use crate::output::{Struct, Value, inspect, table};
use crate::{Client, Context, SilentExit, pb};
use anyhow::Result;
use rswarm_client::{BackupPolicies, decode_all};
use rswarm_control::model::{Node, Role};
use rswarm_control::report::problems::{Kind, Severity};
use rswarm_formats::docker::node::host_part;
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

/// Show the cluster status, including its leader, missing nodes and problems
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// `json`, or a template such as '{{.State}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
    /// Exit with 1 if there is a problem of this severity or worse, or if the node is not in a cluster
    #[arg(long, value_name = "SEVERITY", num_args = 0..=1, require_equals = true, default_missing_value = "warning")]
    check: Option<SeverityArg>,
}

/// The severity of a problem, as an option's value.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum SeverityArg {
    /// Any problem
    Warning,
    /// Reduced performance or redundancy
    Degraded,
    /// A service or the cluster is down
    Outage,
}

/// Whether the status passes `--check`.
fn is_healthy(status: &pb::StatusResponse, min_severity: SeverityArg) -> bool {
    let min_severity = match min_severity {
        SeverityArg::Warning => Severity::Warning,
        SeverityArg::Degraded => Severity::Degraded,
        SeverityArg::Outage => Severity::Outage,
    };
    let is_severe_enough = |problem: &pb::Problem| {
        Severity::of(&problem.severity).is_none_or(|severity| severity <= min_severity)
    };
    // Daemons of release 0.1.0 report problems as plain text without a severity, so any such problem fails the check.
    let has_problem = status.problem_details.iter().any(is_severe_enough)
        || (status.problem_details.is_empty() && !status.problems.is_empty());
    status.state() == pb::status_response::State::Active && status.quorum && !has_problem
}

/// After a service publishes ports, warns about any that nodes cannot open or that node firewalls block.
pub(crate) async fn warn_about_ports(cx: &mut Context, client: &mut Client) -> Result<()> {
    // The service is running, so a failed status request does not fail the command.
    let Ok(status) = client.status_without_headroom().await else { return Ok(()) };
    let is_about_ports =
        |problem: &&pb::Problem| matches!(Kind::of(&problem.kind), Some(Kind::Port | Kind::Firewall));
    let problems = status.problem_details.iter().filter(is_about_ports).take(5);
    Ok(cx.print_warnings(&Vec::from_iter(
        problems.map(|problem| format!("node {}: {}", problem.name, problem.message)),
    ))?)
}

impl StatusArgs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        // Allow stale reads, so that the command works without a leader.
        let mut client = cx.connect(Some(Default::default())).await?;
        let status = client.status().await?;
        let backups = backups::fetch(&mut client, &status).await;
        let text = match self.format {
            Some(format) => inspect::print(&[status_view(&status, backups.as_ref())?], Some(&format))?,
            None => render(&status, backups.as_ref(), units::now_ms())?,
        };
        cx.print(&text)?;
        cx.out.flush()?;
        if self.check.is_none_or(|min_severity| is_healthy(&status, min_severity)) {
            Ok(())
        } else {
            Err(SilentExit(1).into())
        }
    }
}

fn state_name(state: pb::status_response::State) -> &'static str {
    use pb::status_response::State;
    match state {
        State::Inactive => "inactive",
        State::Pending => "pending",
        State::Active => "active",
        State::Error => "error",
        State::Unspecified => "unknown",
    }
}

fn render(status: &pb::StatusResponse, backups: Option<&BackupPolicies>, now_ms: u64) -> Result<String> {
    use pb::status_response::State;
    match status.state() {
        State::Active => format_active_status(status, backups, now_ms),
        State::Inactive => Ok("This node is not part of a cluster.\n\n\
             On that node, start one with `rswarm init`, or join one with `rswarm join --token TOKEN HOST:2377`.\n"
            .into()),
        State::Pending => {
            let mut text = "This node belongs to a cluster but has not reached it yet.\n".to_owned();
            append_list(&mut text, "What is wrong", &status.problems);
            Ok(text)
        }
        State::Error if !status.remedies.is_empty() => {
            let mut text = "This node is not participating in its cluster.\n".to_owned();
            append_list(&mut text, "What is wrong", &status.problems);
            append_list(&mut text, "What to do", &status.remedies);
            Ok(text)
        }
        State::Error | State::Unspecified => Ok(format!(
            "This node has failed: {}\n\nIf this cannot be fixed, leave the cluster with `rswarm leave --force`.\n",
            if status.error.is_empty() { "no reason reported; check the daemon log" } else { &status.error }
        )),
    }
}

fn format_active_status(
    status: &pb::StatusResponse,
    backups: Option<&BackupPolicies>,
    now_ms: u64,
) -> Result<String> {
    let nodes: Vec<Node> = decode_all(status.nodes.clone())?;
    let mut text = String::new();
    let (managers, workers): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.role == Role::Manager);
    let desired = status.tasks_wanted;
    let running = status.tasks_running;
    let pluralize = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    // Omit spare capacity in a single-node cluster, where tasks have no other node to move to.
    let spare_capacity = status.spare.as_ref().filter(|_| nodes.len() > 1 && status.local_tasks.is_none());
    writeln!(text, "Cluster\t{}", status.cluster_id)?;
    if status.role() == pb::Role::Manager {
        writeln!(
            text,
            "Nodes\t{}, {}",
            pluralize(managers.len(), "manager"),
            pluralize(workers.len(), "worker")
        )?;
        match status.local_tasks {
            Some(_) => writeln!(
                text,
                "Services\t{}; without a leader, tasks on other nodes are unknown",
                status.services
            )?,
            None => {
                let desired = pluralize(desired as usize, "task");
                writeln!(text, "Services\t{}, {running} of {desired} running", status.services)?;
            }
        }
        writeln!(text, "Leader\t{}", format_leader(status))?;
        writeln!(text, "Quorum\t{}", format_quorum(status))?;
        if let Some(spare) = spare_capacity.and_then(headroom::format_summary) {
            writeln!(text, "Spare\t{spare}")?;
        }
        text.extend(backups.map(|backups| backups::format_rows(backups, now_ms)));
    } else {
        // A worker can only show the managers' addresses and whether it can reach a leader.
        let addrs: Vec<&str> = status.managers.iter().map(|manager| manager.addr.as_str()).collect();
        writeln!(
            text,
            "Managers\t{}",
            if addrs.is_empty() { "none known".into() } else { addrs.join(", ") }
        )?;
        writeln!(
            text,
            "Contact\t{}",
            if status.quorum { "yes" } else { "LOST: this node cannot reach a leader" }
        )?;
    }
    let role = if status.role() == pb::Role::Manager { "manager" } else { "worker" };
    let uptime =
        humanize_duration(Duration::from_millis(now_ms.saturating_sub(status.started_at_ms))).to_lowercase();
    writeln!(text, "This node\t{} ({}), {role}, daemon up for {uptime}", status.hostname, status.node_id)?;
    if let Some(local) = &status.local_tasks {
        writeln!(text, "Tasks here\t{} running, {} not running", local.running, local.stopped.len())?;
    }
    text = table::align_columns(&text);
    let now_ms = now_ms.saturating_add_signed(status.clock_offset_ms);
    if !nodes.is_empty() {
        text.push('\n');
        text.push_str(&node_table(status, &nodes, now_ms)?);
    }
    match status.problem_details.as_slice() {
        // Fall back to the plain-text problems, which are all that daemons of release 0.1.0 send.
        [] => append_list(&mut text, "What is wrong", &status.problems),
        _ => problems::append_list(&mut text, status, now_ms),
    }
    append_list(&mut text, "What to do", &status.remedies);
    if let Some(capacity) = spare_capacity {
        headroom::write_details(&mut text, capacity);
    }
    Ok(text)
}

fn format_leader(status: &pb::StatusResponse) -> String {
    match status.managers.iter().find(|manager| manager.leader) {
        Some(manager) => format!("{} ({}), term {}", manager.hostname, manager.addr, status.term),
        None if status.leader_id.is_empty() => "none".into(),
        None => status.leader_id.clone(),
    }
}

fn format_quorum(status: &pb::StatusResponse) -> String {
    let voters = status.managers.iter().filter(|manager| manager.voter).count();
    let reachable = status.managers.iter().filter(|manager| manager.voter && manager.reachable).count();
    if voters == 0 {
        return if status.quorum { "yes".into() } else { "no".into() };
    }
    let needed = voters / 2 + 1;
    if !status.quorum && reachable >= needed {
        return format!(
            "{reachable} of {voters} managers reachable, but contact with the leader is LOST; changes are rejected here"
        );
    }
    if !status.quorum {
        return format!(
            "LOST: fewer than {needed} of {voters} managers can reach each other; changes are rejected"
        );
    }
    let spare = reachable.saturating_sub(needed);
    let spare = match spare {
        0 => "no failures tolerated".into(),
        1 => "tolerates 1 failure".into(),
        spare => format!("tolerates {spare} failures"),
    };
    format!("{reachable} of {voters} managers reachable, {spare}")
}

fn node_table(status: &pb::StatusResponse, nodes: &[Node], now_ms: u64) -> Result<String> {
    let mut nodes: Vec<&Node> = nodes.iter().collect();
    nodes.sort_by(|a, b| crate::output::order::natural_cmp(&a.hostname, &b.hostname).then(a.id.cmp(&b.id)));
    // Without a quorum, node statuses may be stale, because only a leader updates them.
    let heading = if status.quorum { "STATUS" } else { "LAST KNOWN STATUS" };
    let mut text = format!("NODE\tROLE\t{heading}\tAVAILABILITY\tADDRESS\tSINCE\n");
    for node in nodes {
        let is_leader = status.leader_id == node.id.to_string();
        writeln!(
            text,
            "{}\t{}{}\t{}\t{}\t{}\t{}",
            node.hostname,
            node.role,
            if is_leader { " (leader)" } else { "" },
            super::node::status_name(node.status),
            super::node::availability_name(node.availability),
            node.addr,
            units::format_time_ago(node.status_since.0, now_ms).to_lowercase(),
        )?;
    }
    Ok(table::align_columns(&text))
}

/// Appends a list under a heading, unless the list is empty.
fn append_list(text: &mut String, heading: &str, lines: &[String]) {
    if !lines.is_empty() {
        text.push_str(&format!("\n{heading}:\n"));
    }
    for line in lines {
        text.push_str(&format!("  - {line}\n"));
    }
}

/// Converts a timestamp to a value; `Nil` if the timestamp is zero.
fn optional_time_value(at_ms: u64) -> Value {
    if at_ms == 0 { Value::Nil } else { Value::time_ms(at_ms) }
}

fn status_view(status: &pb::StatusResponse, backups: Option<&BackupPolicies>) -> Result<Value> {
    let nodes: Vec<Node> = decode_all(status.nodes.clone())?;
    let leader = Some(status.leader_id.as_str()).filter(|id| !id.is_empty());
    let manager = |manager: &pb::ManagerStatus| {
        Struct::new("manager")
            .with("NodeID", &manager.node_id)
            .with("Hostname", &manager.hostname)
            .with("Addr", &manager.addr)
            .with("Leader", manager.leader)
            .with("Reachable", manager.reachable)
            .with("Voter", manager.voter)
            .with("MissingSince", optional_time_value(manager.missing_since_ms))
    };
    let nodes: Vec<Value> =
        nodes.iter().map(|node| super::view::node::node_view(node, None, &[], None)).collect();
    let details =
        || Value::from(status.problem_details.iter().map(problems::problem_view).collect::<Vec<_>>());
    // `Troubles`, `TroubleCounts`, `Cures` and `Incarnation` are aliases kept for compatibility with release 0.1.0.
    Ok(Struct::new("status")
        .with("State", state_name(status.state()))
        .with("NodeID", &status.node_id)
        .with("ClusterID", &status.cluster_id)
        .with("Hostname", &status.hostname)
        .with("Role", if status.role() == pb::Role::Manager { "manager" } else { "worker" })
        .with("Addr", &status.addr)
        .with("LeaderID", leader.unwrap_or_default())
        .with("Term", status.term)
        .with("Applied", status.applied)
        .with("Quorum", status.quorum)
        .with("Managers", Value::from(status.managers.iter().map(manager).collect::<Vec<_>>()))
        .with("Nodes", Value::List(nodes))
        .with("Services", status.services)
        .with("TasksRunning", status.tasks_running)
        .with("TasksWanted", status.tasks_wanted)
        .with("LocalTasks", status.local_tasks.as_ref().map_or(Value::Nil, local_tasks_view))
        .with("Problems", status.problems.as_slice())
        .with("ProblemDetails", details())
        .with("Troubles", details())
        .with("ProblemCounts", problems::counts_by_kind(status))
        .with("TroubleCounts", problems::counts_by_kind(status))
        .with("Fixes", status.remedies.as_slice())
        .with("Cures", status.remedies.as_slice())
        .with("Spare", status.spare.as_ref().map_or(Value::Nil, headroom::headroom_view))
        .with("Backups", backups.map(backups::backups_view))
        .with("ClusterEpoch", status.epoch)
        .with("Incarnation", status.epoch)
        .with("Level", status.level)
        .with("LeaderlessSince", optional_time_value(status.leaderless_since_ms))
        .with("Version", &status.version)
        .with("Error", &status.error)
        .with("StartedAt", Value::time_ms(status.started_at_ms))
        .with("StateDir", &status.state_dir)
        .with("Swarm", docker_swarm_info(status))
        .into())
}

fn local_tasks_view(tasks: &pb::LocalTasks) -> Value {
    Struct::new("tasks").with("Running", tasks.running).with("Stopped", tasks.stopped.as_slice()).into()
}

/// This node's membership, with the field names of `docker info`.
fn docker_swarm_info(status: &pb::StatusResponse) -> Struct {
    let is_manager =
        status.role() == pb::Role::Manager && status.state() == pb::status_response::State::Active;
    Struct::new("swarm")
        .with("NodeID", &status.node_id)
        .with("NodeAddr", host_part(&status.addr))
        .with("LocalNodeState", state_name(status.state()))
        .with("ControlAvailable", is_manager)
        .with("Error", &status.error)
        .with("Managers", status.managers.len() as u64)
        .with("Nodes", status.nodes.len() as u64)
        .with("Cluster", Struct::new("cluster").with("ID", &status.cluster_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;
    use pb::status_response::State;

    fn response() -> pb::StatusResponse {
        let manager = |name: &str, leader, reachable| pb::ManagerStatus {
            hostname: name.into(),
            addr: format!("10.0.0.{}:2377", &name[1..]),
            leader,
            reachable,
            voter: true,
            ..Default::default()
        };
        pb::StatusResponse {
            state: State::Active.into(),
            node_id: samples::sample_node("n1", 1).id.to_string(),
            leader_id: samples::sample_node("n1", 1).id.to_string(),
            cluster_id: "0000000000clu".into(),
            hostname: "n1".into(),
            role: pb::Role::Manager.into(),
            term: 4,
            quorum: true,
            managers: vec![
                manager("n1", true, true),
                manager("n2", false, true),
                manager("n3", false, false),
            ],
            nodes: [("n10", 10), ("n1", 1), ("n2", 2)]
                .map(|(name, id)| (&samples::sample_node(name, id)).into())
                .to_vec(),
            services: 2,
            tasks_running: 4,
            tasks_wanted: 5,
            problems: vec!["manager n3 has not been heard from for 8 s".into()],
            started_at_ms: samples::NOW_MS - 7_200_000,
            ..Default::default()
        }
    }

    #[test]
    fn status_names_the_leader_and_the_problems() {
        expect![[r#"
            Cluster     0000000000clu
            Nodes       2 managers, 1 worker
            Services    2, 4 of 5 tasks running
            Leader      n1 (10.0.0.1:2377), term 4
            Quorum      2 of 3 managers reachable, no failures tolerated
            This node   n1 (0000000000001), manager, daemon up for 2 hours

            NODE      ROLE               STATUS    AVAILABILITY   ADDRESS          SINCE
            n1        manager (leader)   Ready     Active         10.0.0.1:2377    3 minutes ago
            n2        manager            Ready     Active         10.0.0.2:2377    3 minutes ago
            n10       worker             Ready     Active         10.0.0.10:2377   3 minutes ago

            What is wrong:
              - manager n3 has not been heard from for 8 s
        "#]]
        .assert_eq(&render(&response(), None, samples::NOW_MS).expect("it renders"));
    }

    #[test]
    fn the_check_fails_for_problems_of_the_given_severity_and_outside_a_cluster() {
        let verdicts = |status: &pb::StatusResponse| {
            [SeverityArg::Warning, SeverityArg::Degraded, SeverityArg::Outage]
                .map(|min_severity| is_healthy(status, min_severity))
        };
        let mut status = pb::StatusResponse { problems: Vec::new(), ..response() };
        assert_eq!(verdicts(&status), [true; 3]);
        status.problem_details = vec![pb::Problem { severity: "degraded".into(), ..Default::default() }];
        assert_eq!(verdicts(&status), [false, false, true]);
        assert_eq!(
            verdicts(&pb::StatusResponse { state: State::Inactive.into(), ..Default::default() }),
            [false; 3]
        );
    }

    #[test]
    fn a_lost_quorum_is_reported_in_capitals() {
        let mut lost = response();
        lost.quorum = false;
        lost.managers[1].reachable = false;
        assert_eq!(
            format_quorum(&lost),
            "LOST: fewer than 2 of 3 managers can reach each other; changes are rejected"
        );
        assert!(render(&lost, None, samples::NOW_MS).expect("it renders").contains("LAST KNOWN STATUS"));
    }

    #[test]
    fn a_worker_says_only_what_it_knows() {
        let mut worker = response();
        worker.role = pb::Role::Worker.into();
        worker.nodes = vec![];
        worker.problems = vec![];
        worker.quorum = false;
        expect![[r#"
            Cluster     0000000000clu
            Managers    10.0.0.1:2377, 10.0.0.2:2377, 10.0.0.3:2377
            Contact     LOST: this node cannot reach a leader
            This node   n1 (0000000000001), worker, daemon up for 2 hours
        "#]]
        .assert_eq(&render(&worker, None, samples::NOW_MS).expect("it renders"));
    }

    #[test]
    fn a_node_outside_its_cluster_shows_the_command_to_rejoin() {
        let outdated = pb::StatusResponse {
            state: State::Error.into(),
            error: "outdated: `rswarm rejoin`".into(),
            problems: vec!["the cluster was started anew".into()],
            remedies: vec!["`rswarm rejoin`".into()],
            ..Default::default()
        };
        expect![[r#"
            This node is not participating in its cluster.

            What is wrong:
              - the cluster was started anew

            What to do:
              - `rswarm rejoin`
        "#]]
        .assert_eq(&render(&outdated, None, 0).expect("it renders"));
    }

    #[test]
    fn a_node_without_a_cluster_suggests_init_and_join() {
        let alone = pb::StatusResponse { state: State::Inactive.into(), ..Default::default() };
        assert!(render(&alone, None, 0).expect("it renders").contains("`rswarm init`"));
    }
}
