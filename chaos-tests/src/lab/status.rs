//! The current status of a lab.

use std::{collections::BTreeMap, fs, net::Ipv4Addr, path::PathBuf, process::ExitCode};

use anyhow::{Context, Result};
use serde::Serialize;

use super::{
    Lab,
    control::send_command,
    freeze,
    machine::read_clock_offset,
    process::{self, Process},
    record::{Cut, DegradedLink, NodeRecord, Record, Subnet},
    vm::{self, Backend},
};

/// The timeout multiplier for emulated CPUs, several of which share the host's CPUs.
const EMULATED_TIMEOUT_FACTOR: u32 = 8;

/// `lab-containers`: lists the containers of a VM, whose processes are not visible from the host.
pub(super) const CONTAINERS_COMMAND: &str = "lab-containers";

/// See [`CONTAINERS_COMMAND`].
pub(super) fn print_containers() -> Result<ExitCode> {
    let pids = process::all().map(|process| process.pid).collect();
    println!("{}", serde_json::to_string(&containers_among(pids))?);
    Ok(ExitCode::SUCCESS)
}

/// The init process of each task's container among `processes`, by task ID.
pub fn containers_among(processes: Vec<i32>) -> BTreeMap<String, i32> {
    let mut containers = BTreeMap::new();
    for pid in processes {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables = environment.split(|byte| *byte == 0);
        let task = variables.find_map(|variable| variable.strip_prefix(b"RSWARM_TASK="));
        if let Some(task) = task {
            let task = String::from_utf8_lossy(task).into_owned();
            // A container's first process is the oldest.
            containers.entry(task).and_modify(|lowest: &mut i32| *lowest = (*lowest).min(pid)).or_insert(pid);
        }
    }
    containers
}

/// The current state of a lab.
#[derive(Debug, Clone, Serialize)]
pub struct Status {
    /// Its name.
    pub name: String,
    /// Its directory.
    pub directory: PathBuf,
    /// Whether its switch runs. It does not after a reboot of this machine, until a node is started.
    pub switch: bool,
    /// The network of its nodes, once chosen.
    pub network: Option<String>,
    /// The host's end of the veth pair to its switch, once it exists.
    pub link: Option<String>,
    /// Its node backend.
    pub backend: Backend,
    /// Its nodes.
    pub nodes: Vec<NodeStatus>,
    /// Links that pass no packets.
    pub cuts: Vec<Cut>,
    /// Links with faults.
    pub links: Vec<DegradedLink>,
}

/// The current state of a node.
#[derive(Debug, Clone, Serialize)]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// Its address, once chosen.
    pub address: Option<Ipv4Addr>,
    /// Whether it joins as a manager.
    pub manager: bool,
    /// `on`, `off` or `paused`.
    pub power: Power,
    /// The state of its daemon: `running PID` as numbered in the node, `exited CODE`, and so on; `-` when off.
    pub daemon: String,
    /// How many processes it has, containers included.
    pub processes: usize,
    /// The number of times it has booted.
    pub boots: u32,
    /// By how many milliseconds its clock is ahead of this machine's.
    pub clock_ms: i64,
}

/// The power state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Power {
    /// The node runs.
    On,
    /// The node was powered off, or died.
    Off,
    /// The node's processes are frozen.
    Paused,
}

impl std::fmt::Display for Power {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.pad(match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Paused => "paused",
        })
    }
}

impl Lab {
    /// The lab's current state.
    pub fn status(&self) -> Result<Status> {
        let record = self.record()?;
        let nodes = record.nodes.iter().map(|node| self.node_status(&record, node)).collect();
        Ok(Status {
            name: record.name,
            directory: self.directory.clone(),
            switch: record.switch.is_some_and(Process::is_alive),
            network: record.subnet.map(|subnet| subnet.to_string()),
            link: record.subnet.map(Subnet::host_link),
            backend: record.backend,
            nodes,
            cuts: record.cuts.into_iter().collect(),
            links: record.links,
        })
    }

    fn node_status(&self, record: &Record, node: &NodeRecord) -> NodeStatus {
        let cgroups = self.cgroups().node(&node.name);
        let power = match node.init.filter(|init| init.is_alive()) {
            None => Power::Off,
            Some(init) if self.is_paused(record.backend, node, init) => Power::Paused,
            Some(_) => Power::On,
        };
        let processes = match (power, node.init) {
            (Power::Off, _) | (_, None) => 0,
            (_, Some(init)) if !cgroups.exist() => freeze::members(init).len(),
            _ => cgroups.processes().len(),
        };
        let daemon = match (power, node.init) {
            (Power::On, Some(init)) => send_command(init, "status").unwrap_or_else(|_| "unknown".to_string()),
            _ => "-".to_string(),
        };
        NodeStatus {
            name: node.name.clone(),
            address: record.subnet.map(|subnet| subnet.node(node.number)),
            manager: node.manager,
            power,
            daemon,
            processes,
            boots: node.boots,
            clock_ms: read_clock_offset(&self.directory.join(&node.name)),
        }
    }

    /// The host PIDs of all processes of the lab's nodes, including containers.
    pub fn processes(&self) -> Result<Vec<i32>> {
        let record = self.record()?;
        let inits = record.nodes.iter().filter_map(|node| node.init);
        Ok(inits.flat_map(freeze::members).map(|process| process.pid).collect())
    }

    /// The host PIDs of all processes of one node; none if it is off.
    pub fn processes_of(&self, name: &str) -> Result<Vec<i32>> {
        let init = self.record()?.node(name)?.init;
        Ok(init.into_iter().flat_map(freeze::members).map(|process| process.pid).collect())
    }

    /// The init process of each task's container, by task ID. The PIDs are those of the node's kernel.
    pub fn containers(&self) -> Result<BTreeMap<String, i32>> {
        let record = self.record()?;
        if !record.backend.is_vm() {
            return Ok(containers_among(self.processes()?));
        }
        let mut containers = BTreeMap::new();
        for node in record.nodes.iter().filter(|node| node.init.is_some_and(Process::is_alive)) {
            let output = self.node(&node.name).rswarm(&[CONTAINERS_COMMAND])?.ok()?;
            let report: BTreeMap<String, i32> = serde_json::from_str(&output)
                .with_context(|| format!("cannot parse the container list of {}: {output}", node.name))?;
            containers.extend(report);
        }
        Ok(containers)
    }

    /// The timeout multiplier, which allows for emulated CPUs.
    pub fn timeout_factor(&self) -> Result<u32> {
        let is_slow = self.backend()?.is_vm() && vm::is_emulated(&self.directory);
        Ok(if is_slow { EMULATED_TIMEOUT_FACTOR } else { 1 })
    }

    pub(super) fn is_paused(&self, backend: Backend, node: &NodeRecord, init: Process) -> bool {
        if backend.is_vm() {
            return send_command(init, "power").is_ok_and(|power| power == "paused");
        }
        let cgroups = self.cgroups().node(&node.name);
        if cgroups.exist() { cgroups.is_frozen() } else { freeze::is_stopped(init) }
    }
}
