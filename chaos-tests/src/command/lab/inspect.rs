//! `rswarm lab logs|top|graph`: the logs, resources, tasks and links of a lab's nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use crate::lab::{Lab, NodeStatus, Power};
use anyhow::{Context, Result, bail};
use rswarm_control::model::Role;
use serde_json::Value;

use crate::process::usage;
use rswarm_formats::short::format_memory;

/// The interval over which CPU usage is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of bytes to read from the end of a log.
const LOG_BYTES_MAX: usize = 4 << 20;
/// The timeout for a request to a node's daemon.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the last lines of the daemon logs of `nodes`, or of all nodes if it is empty.
pub fn logs(lab: &Lab, nodes: &[String], lines: usize, out: &mut impl Write) -> Result<()> {
    let all = lab.names()?;
    if let Some(node) = nodes.iter().find(|node| !all.contains(node)) {
        bail!("the lab has no node \"{node}\"; it has {}", all.join(", "));
    }
    // The journal of a Debian node is readable only while the node runs, so the default skips the others.
    let all = if nodes.is_empty() && lab.backend()?.is_debian() {
        lab.status()?.nodes.into_iter().filter(|node| node.power == Power::On).map(|node| node.name).collect()
    } else {
        all
    };
    for node in all.iter().filter(|node| nodes.is_empty() || nodes.contains(node)) {
        let path = lab.node(node).log();
        let text = if lab.backend()?.is_debian() {
            lab.node(node).journal(lines)?.into_bytes()
        } else {
            fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?
        };
        let tail = String::from_utf8_lossy(&text[text.len().saturating_sub(LOG_BYTES_MAX)..]);
        let log_lines: Vec<&str> = tail.lines().collect();
        for line in &log_lines[log_lines.len().saturating_sub(lines)..] {
            writeln!(out, "{node}  {line}")?;
        }
    }
    Ok(())
}

/// Prints the CPU and memory usage of each node, including its containers.
pub fn top(lab: &Lab, out: &mut impl Write) -> Result<()> {
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.unwrap_or(100);
    let before = usage_by_node(lab)?;
    let start = Instant::now();
    thread::sleep(SAMPLE_INTERVAL);
    let after = usage_by_node(lab)?;
    let elapsed_ticks = start.elapsed().as_secs_f64() * ticks as f64;
    writeln!(out, "{:<6} {:<8} {:>8} {:>10} {:>10}", "NODE", "POWER", "CPU", "MEMORY", "PROCESSES")?;
    for node in lab.status()?.nodes {
        let node_usage = |usage_by_node: &BTreeMap<String, (u64, u64)>| {
            usage_by_node.get(&node.name).copied().unwrap_or_default()
        };
        let used_ticks = node_usage(&after).0.saturating_sub(node_usage(&before).0);
        let cpu_percent = format!("{:.1}%", 100.0 * used_ticks as f64 / elapsed_ticks);
        let memory = format_memory(node_usage(&after).1);
        writeln!(
            out,
            "{:<6} {:<8} {cpu_percent:>8} {memory:>10} {:>10}",
            node.name, node.power, node.processes
        )?;
    }
    Ok(())
}

/// CPU time in clock ticks and memory in bytes, by node. Skips processes that exit during the scan.
fn usage_by_node(lab: &Lab) -> Result<BTreeMap<String, (u64, u64)>> {
    let mut usage_by_node = BTreeMap::new();
    for node in lab.names()? {
        let usages = lab.processes_of(&node)?.into_iter().filter_map(|pid| usage(pid).ok());
        usage_by_node.insert(
            node,
            usages.fold((0, 0), |sum, process| (sum.0 + process.ticks, sum.1 + process.private_bytes)),
        );
    }
    Ok(usage_by_node)
}

/// A node's role: `None` outside a cluster, and the planned one if its daemon cannot tell.
pub fn role(lab: &Lab, node: &NodeStatus) -> Option<Role> {
    let ask = || query(lab, &node.name, &["status", "--format", "json"]).ok();
    let output = (node.power == Power::On).then(ask).flatten().unwrap_or_default();
    let status: Value = serde_json::from_str(&output).unwrap_or_default();
    match status["State"].as_str() {
        Some("inactive") => None,
        Some("active") if status["Role"] == "manager" => Some(Role::Manager),
        Some("active") => Some(Role::Worker),
        _ if node.manager => Some(Role::Manager),
        _ => Some(Role::Worker),
    }
}

/// A role as tables show it.
pub fn role_name(role: Option<Role>) -> &'static str {
    match role {
        Some(Role::Manager) => "manager",
        Some(Role::Worker) => "worker",
        None => "-",
    }
}

/// Prints the leader, the tasks on each node, and any cut or degraded links.
pub fn graph(lab: &Lab, out: &mut impl Write) -> Result<()> {
    let status = lab.status()?;
    let on = || status.nodes.iter().filter(|node| node.power == Power::On).map(|node| node.name.as_str());
    let roles: BTreeMap<&str, Option<Role>> =
        status.nodes.iter().map(|node| (node.name.as_str(), role(lab, node))).collect();
    let managers = || roles.iter().filter(|(_, role)| **role == Some(Role::Manager)).map(|(name, _)| *name);
    let mut leader = None;
    let mut running_tasks: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in on().filter(|node| managers().any(|manager| manager == *node)) {
        let Ok(report) = query(lab, node, &["status", "--format", "json"]) else { continue };
        let report: Value = serde_json::from_str(&report).context("status is not JSON")?;
        let managers = report["Managers"].as_array().cloned().unwrap_or_default();
        leader = managers
            .iter()
            .find(|manager| manager["Leader"] == true)
            .and_then(|manager| manager["Hostname"].as_str().map(String::from));
        let Ok(services) = query(lab, node, &["service", "ls", "--format", "{{.Name}}"]) else { continue };
        for service in services.lines() {
            let format = "{{.Node}} {{.Name}} {{.CurrentState}}";
            let tasks = query(lab, node, &["service", "ps", service, "--no-trunc", "--format", format])?;
            for task in tasks.lines() {
                // After a rollback, the running task may be an older one in its slot, which has the prefix `\_`.
                let mut fields = task.split_whitespace().filter(|field| *field != "\\_");
                if let (Some(on), Some(name), Some("Running")) = (fields.next(), fields.next(), fields.next())
                {
                    running_tasks.entry(on.to_owned()).or_default().push(name.to_owned());
                }
            }
        }
        break;
    }
    if leader.is_none() && managers().next().is_some() {
        writeln!(out, "no running manager reports a leader")?;
    }
    for node in &status.nodes {
        let is_leader = leader.as_ref() == Some(&node.name);
        let role_name = if is_leader { "leader" } else { role_name(roles[node.name.as_str()]) };
        let power = if node.power == Power::On { String::new() } else { format!(", {}", node.power) };
        let running_tasks = running_tasks.get(&node.name).map(|tasks| tasks.join("  ")).unwrap_or_default();
        let role = format!("{role_name}{power}");
        writeln!(out, "{:<6} {role:<15} {running_tasks}", node.name)?;
    }
    let mut links: BTreeMap<(String, String), String> = BTreeMap::new();
    for degraded in &status.links {
        links.insert((degraded.from.clone(), degraded.to.clone()), degraded.link.to_string());
    }
    for cut in &status.cuts {
        links.insert((cut.from.clone(), cut.to.clone()), "cut".into());
    }
    for ((from, to), faults) in &links {
        let reverse = links.get(&(to.clone(), from.clone()));
        match reverse {
            Some(same) if same == faults && from > to => {}
            Some(same) if same == faults => writeln!(out, "{from} <-> {to}  {faults}")?,
            _ => writeln!(out, "{from} --> {to}  {faults}")?,
        }
    }
    if links.is_empty() {
        writeln!(out, "all links are healthy")?;
    }
    Ok(())
}

fn query(lab: &Lab, node: &str, args: &[&str]) -> Result<String> {
    lab.node(node).call(args, REQUEST_TIMEOUT)?.ok()
}
