//! `rswarm lab logs|top|graph`: the logs, resources, tasks and links of a lab's nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use crate::lab::{Lab, Power};
use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::process::usage;
use rswarm_formats::short::format_memory;

/// The interval over which CPU usage is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of bytes to read from the end of a log.
const LOG_MAX: usize = 4 << 20;
/// The timeout for a request to a node's daemon.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the last lines of the daemon logs of `nodes`, or of all nodes if it is empty.
pub fn logs(lab: &Lab, nodes: &[String], lines: usize, out: &mut impl Write) -> Result<()> {
    let all = lab.names()?;
    if let Some(node) = nodes.iter().find(|node| !all.contains(node)) {
        bail!("the lab has no node \"{node}\"; it has {}", all.join(", "));
    }
    // The journal of a Debian node is readable only while the node runs, so the default skips the others.
    let all = match nodes.is_empty() && lab.backend()?.is_debian() {
        true => lab
            .status()?
            .nodes
            .into_iter()
            .filter(|node| node.power == Power::On)
            .map(|node| node.name)
            .collect(),
        false => all,
    };
    for node in all.iter().filter(|node| nodes.is_empty() || nodes.contains(node)) {
        let path = lab.node(node).log();
        let text = match lab.backend()?.is_debian() {
            true => lab.node(node).journal(lines)?.into_bytes(),
            false => fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?,
        };
        let end = String::from_utf8_lossy(&text[text.len().saturating_sub(LOG_MAX)..]);
        let log_lines: Vec<&str> = end.lines().collect();
        for line in &log_lines[log_lines.len().saturating_sub(lines)..] {
            writeln!(out, "{node}  {line}")?;
        }
    }
    Ok(())
}

/// Prints the CPU and memory usage of each node, including its containers.
pub fn top(lab: &Lab, out: &mut impl Write) -> Result<()> {
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.unwrap_or(100);
    let before = used(lab)?;
    let start = Instant::now();
    thread::sleep(SAMPLE_INTERVAL);
    let after = used(lab)?;
    let elapsed_ticks = start.elapsed().as_secs_f64() * ticks as f64;
    writeln!(out, "{:<6} {:<8} {:>8} {:>10} {:>10}", "NODE", "POWER", "CPU", "MEMORY", "PROCESSES")?;
    for node in lab.status()?.nodes {
        let of = |used: &BTreeMap<String, (u64, u64)>| used.get(&node.name).copied().unwrap_or_default();
        let spent = of(&after).0.saturating_sub(of(&before).0);
        let cpu_percent = format!("{:.1}%", 100.0 * spent as f64 / elapsed_ticks);
        let memory = format_memory(of(&after).1);
        writeln!(
            out,
            "{:<6} {:<8} {cpu_percent:>8} {memory:>10} {:>10}",
            node.name, node.power, node.processes
        )?;
    }
    Ok(())
}

/// CPU time in clock ticks and memory in bytes, by node. Skips processes that exit during the scan.
fn used(lab: &Lab) -> Result<BTreeMap<String, (u64, u64)>> {
    let mut used = BTreeMap::new();
    for node in lab.names()? {
        let each = lab.processes_of(&node)?.into_iter().filter_map(|pid| usage(pid).ok());
        used.insert(node, each.fold((0, 0), |sum, one| (sum.0 + one.ticks, sum.1 + one.private_bytes)));
    }
    Ok(used)
}

/// Prints the leader, the tasks on each node, and any cut or degraded links.
pub fn graph(lab: &Lab, out: &mut impl Write) -> Result<()> {
    let status = lab.status()?;
    let on = || status.nodes.iter().filter(|node| node.power == Power::On).map(|node| node.name.as_str());
    let managers = || status.nodes.iter().filter(|node| node.manager).map(|node| node.name.as_str());
    let mut leader = None;
    let mut runs: BTreeMap<String, Vec<String>> = BTreeMap::new();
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
                let mut fields = task.split(' ');
                if let (Some(on), Some(name), Some("Running")) = (fields.next(), fields.next(), fields.next())
                {
                    runs.entry(on.to_owned()).or_default().push(name.to_owned());
                }
            }
        }
        break;
    }
    if leader.is_none() && managers().next().is_some() {
        writeln!(out, "no running manager reports a leader")?;
    }
    for node in &status.nodes {
        let mark = match () {
            () if leader.as_deref() == Some(node.name.as_str()) => "leader",
            () if node.manager => "manager",
            () => "worker",
        };
        let power = if node.power == Power::On { String::new() } else { format!(", {}", node.power) };
        let runs = runs.get(&node.name).map(|tasks| tasks.join("  ")).unwrap_or_default();
        let role = format!("{mark}{power}");
        writeln!(out, "{:<6} {role:<15} {runs}", node.name)?;
    }
    let mut links: BTreeMap<(String, String), String> = BTreeMap::new();
    for degraded in &status.links {
        links.insert((degraded.from.clone(), degraded.to.clone()), degraded.link.to_string());
    }
    for cut in &status.cuts {
        links.insert((cut.from.clone(), cut.to.clone()), "cut".into());
    }
    for ((from, to), fields) in &links {
        let back = links.get(&(to.clone(), from.clone()));
        match back {
            Some(same) if same == fields && from > to => {}
            Some(same) if same == fields => writeln!(out, "{from} <-> {to}  {fields}")?,
            _ => writeln!(out, "{from} --> {to}  {fields}")?,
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
