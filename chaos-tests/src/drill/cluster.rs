//! The cluster under test, as a user sees it: through `rswarm` commands and the processes on this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;

use crate::lab::{DaemonClient, Disk, Lab, Power, containers_among};

/// The timeout for a read-only command. It is generous because the host may be busy; the drill's load measures
/// the cluster's latency.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a command that changes the cluster.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// A task as `service ps` shows it.
#[derive(Debug, Clone, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "PascalCase")]
pub struct Task {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name, prefixed with a marker if a newer task has its slot.
    pub name: String,
    /// Its node's hostname.
    pub node: String,
    /// The desired state.
    pub desired_state: String,
    /// The observed state, and since when.
    pub current_state: String,
    /// The reason of a failure.
    pub error: String,
}

impl Task {
    /// Whether it is running and its desired state is running.
    pub fn runs(&self) -> bool {
        self.desired_state == "Running" && self.current_state.starts_with("Running")
    }

    /// Whether it should run and has not ended.
    pub fn is_wanted(&self) -> bool {
        let terminal_states = ["Orphaned", "Failed", "Rejected", "Shutdown", "Complete"];
        self.desired_state == "Running"
            && !terminal_states.iter().any(|state| self.current_state.starts_with(state))
    }
}

/// A manager's view of the cluster.
#[derive(Debug, Clone)]
pub struct ManagerView {
    /// The hostname of the leader that it follows.
    pub leader: Option<String>,
    /// The term of the replicated log.
    pub term: u64,
    /// The index up to which it has applied the log.
    pub applied: u64,
    /// The hostnames of the nodes that are ready.
    pub ready: BTreeSet<String>,
    /// The number of voters that it can reach, itself included.
    pub voters: usize,
}

/// Where the cluster under test runs.
#[derive(Debug, Clone, Copy)]
pub enum Environment<'a> {
    /// On a lab.
    Lab(&'a Lab),
    /// The cluster that this machine belongs to. All commands go to the daemon here.
    Cluster(&'a DaemonClient),
}

/// The cluster under test.
#[derive(Debug, Clone, Copy)]
pub struct TestCluster<'a> {
    /// Where it runs.
    pub environment: Environment<'a>,
    /// The multiplier for timeouts.
    pub time_scale: u32,
    /// Set when the drill is to stop waiting.
    pub stop: &'a AtomicBool,
}

impl<'a> TestCluster<'a> {
    /// The lab, for faults that only a lab allows.
    pub fn lab(self) -> Result<&'a Lab> {
        match self.environment {
            Environment::Lab(lab) => Ok(lab),
            Environment::Cluster(_) => bail!("this is supported only on labs"),
        }
    }

    /// A client of a node's daemon.
    pub fn caller(self, node: &str) -> Result<DaemonClient> {
        match self.environment {
            Environment::Lab(lab) => lab.node(node).client(),
            Environment::Cluster(here) => Ok(here.clone()),
        }
    }
}

impl TestCluster<'_> {
    /// The names of all nodes.
    pub fn nodes(&self) -> Result<Vec<String>> {
        if let Environment::Lab(lab) = self.environment {
            return lab.names();
        }
        let stdout = self.query("", &["node", "ls", "--format", "{{.Hostname}}"])?;
        Ok(stdout.lines().map(str::to_owned).collect())
    }

    /// The names of the nodes that were made managers.
    pub fn managers(&self) -> Result<Vec<String>> {
        if let Environment::Lab(lab) = self.environment {
            let nodes = lab.status()?.nodes;
            return Ok(nodes.into_iter().filter(|node| node.manager).map(|node| node.name).collect());
        }
        let status: Value = serde_json::from_str(&self.query("", &["status", "--format", "json"])?)?;
        let managers = status["Managers"].as_array().cloned().unwrap_or_default();
        Ok(managers.iter().filter_map(|manager| manager["Hostname"].as_str().map(String::from)).collect())
    }

    /// The address of a node.
    pub fn address(&self, node: &str) -> Result<Ipv4Addr> {
        if let Environment::Lab(lab) = self.environment {
            return lab.node(node).address();
        }
        let stdout = self.query("", &["node", "inspect", node])?;
        let inspected: Value = serde_json::from_str(&stdout).context("inspect is not JSON")?;
        let address = inspected[0]["Status"]["Addr"].as_str().context("the node has no address")?;
        let address = address.rsplit_once(':').map_or(address, |(address, _)| address);
        address.parse().with_context(|| format!("the address of {node}, {address}, is not an IPv4 address"))
    }

    /// Runs a read-only command on one node.
    pub fn query(&self, node: &str, args: &[&str]) -> Result<String> {
        self.caller(node)?.call(args, QUERY_TIMEOUT * self.time_scale)?.ok()
    }

    /// Queries the daemons of these nodes in order until one responds.
    pub fn run_on_any(&self, nodes: &[String], args: &[&str]) -> Result<String> {
        let mut last_error = None;
        for node in nodes {
            match self.query(node, args) {
                Ok(response) => return Ok(response),
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.context("there is no node to query")?)
    }

    /// Runs a command that changes the cluster on one node, and waits for it to exit.
    pub fn execute(&self, node: &str, args: &[&str]) -> Result<String> {
        self.caller(node)?.call(args, COMMAND_TIMEOUT * self.time_scale)?.ok()
    }

    /// Like [`Self::execute`], for a command line whose arguments contain no spaces.
    pub fn execute_line(&self, node: &str, line: &str) -> Result<String> {
        self.execute(node, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// A manager's view of the cluster.
    pub fn manager_view(&self, node: &str) -> Result<ManagerView> {
        let stdout = self.query(node, &["status", "--format", "json"])?;
        let status: Value = serde_json::from_str(&stdout).context("status is not JSON")?;
        let list = |name: &str| status[name].as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().map(String::from);
        let leader = list("Managers").iter().find(|manager| manager["Leader"] == true).cloned();
        let ready = list("Nodes")
            .iter()
            .filter(|node| node["Status"]["State"] == "ready")
            .filter_map(|node| text(&node["Description"]["Hostname"]))
            .collect();
        let reached = |manager: &&Value| manager["Voter"] == true && manager["Reachable"] == true;
        Ok(ManagerView {
            leader: leader.and_then(|leader| text(&leader["Hostname"])),
            term: status["Term"].as_u64().unwrap_or(0),
            applied: status["Applied"].as_u64().unwrap_or(0),
            ready,
            voters: list("Managers").iter().filter(reached).count(),
        })
    }

    /// The leader, as these nodes see it.
    pub fn leader(&self, nodes: &[String]) -> Result<String> {
        let mut last_error = None;
        for node in nodes {
            match self.manager_view(node).map(|view| view.leader) {
                Ok(Some(leader)) => return Ok(leader),
                Ok(None) => {}
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.unwrap_or_else(|| anyhow::anyhow!("no node reports a leader")))
    }

    /// The tasks of a service.
    pub fn tasks(&self, nodes: &[String], service: &str) -> Result<Vec<Task>> {
        let stdout = self.run_on_any(nodes, &["service", "ps", service, "--no-trunc", "--format", "json"])?;
        stdout
            .lines()
            .map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line}")))
            .collect()
    }

    /// Waits until exactly `count` tasks of a service are running, and no other task should be.
    pub fn wait_for_running(
        &self,
        nodes: &[String],
        service: &str,
        count: usize,
        max_wait: Duration,
    ) -> Result<Vec<Task>> {
        let mut found = Vec::new();
        self.wait_until(&format!("{service} has {count} running tasks"), max_wait, || {
            let tasks = self.tasks(nodes, service)?;
            let desired_count = tasks.iter().filter(|task| task.is_wanted()).count();
            found = tasks.into_iter().filter(Task::runs).collect();
            ensure!(
                found.len() == count && desired_count == count,
                "{} running, {desired_count} desired",
                found.len()
            );
            Ok(())
        })?;
        Ok(found)
    }

    /// Waits until a service has no update in progress: one that a fault delayed would replace tasks afterward.
    pub fn wait_for_update(&self, nodes: &[String], service: &str, max_wait: Duration) -> Result<()> {
        self.wait_until(&format!("the update of {service} is over"), max_wait, || {
            let args = ["service", "inspect", service, "--format", "{{json .UpdateStatus}}"];
            let status = self.run_on_any(nodes, &args)?;
            ensure!(
                !["\"updating\"", "\"rollback_started\""].iter().any(|state| status.contains(state)),
                "{status}"
            );
            Ok(())
        })
    }

    /// Waits until every node is ready, and every manager follows the same leader, reaches all voters, and has
    /// caught up.
    pub fn wait_until_healthy(&self, max_wait: Duration) -> Result<()> {
        let nodes = self.nodes()?;
        let managers = self.managers()?;
        self.wait_until("the cluster is healthy", max_wait, || {
            let views: Vec<ManagerView> =
                managers.iter().map(|manager| self.manager_view(manager)).collect::<Result<_>>()?;
            for (manager, view) in managers.iter().zip(&views) {
                ensure!(view.voters == managers.len(), "{manager} reaches {} voters", view.voters);
                ensure!(view.ready.len() == nodes.len(), "{manager} knows {} ready nodes", view.ready.len());
                ensure!(
                    view.leader.is_some() && view.leader == views[0].leader,
                    "{manager} follows {:?}",
                    view.leader
                );
                ensure!(view.applied >= views[0].applied, "{manager} has not caught up");
            }
            Ok(())
        })
    }

    /// Undoes all faults of the lab: links, clocks, disks, frozen nodes, power, daemons.
    pub fn repair(&self) -> Result<()> {
        let Environment::Lab(lab) = self.environment else { return Ok(()) };
        lab.heal()?;
        let nodes = lab.status()?.nodes;
        // If all clocks were advanced, so were the certificates, so reset only the clocks that differ from the
        // others.
        let mut clocks: Vec<i64> = nodes.iter().map(|node| node.clock_ms).collect();
        clocks.sort_unstable();
        let median_clock = clocks.get(clocks.len() / 2).copied().unwrap_or(0);
        for node in nodes {
            if node.clock_ms != median_clock {
                lab.set_clock(&node.name, median_clock)?;
            }
            match node.power {
                Power::Off => lab.start(&node.name)?,
                Power::Paused => lab.resume(&node.name)?,
                Power::On if !node.daemon.starts_with("running") => lab.daemon_start(&node.name)?,
                Power::On => {}
            }
            if node.power != Power::Off {
                lab.set_disk(&node.name, Disk::Healthy)?;
            }
        }
        Ok(())
    }

    /// Waits until a condition holds. On timeout, the error includes the last failure.
    pub fn wait_until(
        self,
        description: &str,
        max_wait: Duration,
        mut condition: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let started_at = Instant::now();
        let max_wait = max_wait * self.time_scale;
        loop {
            let Err(last_error) = condition() else { return Ok(()) };
            ensure!(!self.stop.load(Ordering::Relaxed), "interrupted");
            ensure!(
                started_at.elapsed() <= max_wait,
                "timed out after {} s waiting until {description}: {last_error:#}",
                max_wait.as_secs()
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// The addresses of containers on a node.
    pub fn addresses_on(&self, node: &str) -> Result<BTreeSet<IpAddr>> {
        let containers = containers_among(self.lab()?.processes_of(node)?);
        let tables = containers
            .values()
            .filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).ok());
        Ok(tables
            .flat_map(|table| local_addresses(&table))
            .filter(|address| !address.is_loopback())
            .collect())
    }

    /// A field of each node's identity, read from its disk.
    pub fn identities(&self, field: &str) -> Result<BTreeMap<String, String>> {
        let read_identity = |node: String| {
            let path = self.lab()?.directory().join(&node).join("state/identity.json");
            let text =
                fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let identity: Value =
                serde_json::from_str(&text).with_context(|| format!("not JSON: {}", path.display()))?;
            let value =
                identity[field].as_str().with_context(|| format!("the identity file has no {field}"))?;
            Ok((node, value.trim().to_owned()))
        };
        self.nodes()?.into_iter().map(read_identity).collect()
    }

    /// The init process of each task's container on the lab's nodes, by task ID; empty if the cluster is not a lab.
    pub fn containers(&self) -> Result<BTreeMap<String, i32>> {
        match self.environment {
            Environment::Lab(lab) => lab.containers(),
            Environment::Cluster(_) => Ok(BTreeMap::new()),
        }
    }
}

/// The local addresses of a network namespace, from its routes as the kernel prints them: an address, and on
/// the next line its kind.
pub(super) fn local_addresses(table: &str) -> Vec<IpAddr> {
    let lines: Vec<&str> = table.lines().map(str::trim).collect();
    let local_entries = lines.windows(2).filter(|pair| pair[1] == "/32 host LOCAL");
    local_entries.filter_map(|pair| pair[0].strip_prefix("|-- ")?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_a_network_are_read_from_its_routes() {
        let table = "Local:\n  +-- 10.0.0.0/16 2 0 2\n     |-- 10.0.0.0\n        /16 link UNICAST\n     |-- \
                     10.0.0.7\n        /32 host LOCAL\n     |-- 127.0.0.1\n        /32 host LOCAL\n";
        let expected: Vec<IpAddr> = vec![[10, 0, 0, 7].into(), [127, 0, 0, 1].into()];
        assert_eq!(local_addresses(table), expected);
        assert!(local_addresses("").is_empty());
    }
}
