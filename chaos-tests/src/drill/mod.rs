//! Drills: each states a guarantee, puts a cluster under load, injects a fault, measures, repairs, and checks that
//! the cluster recovers, that no acknowledged write was lost and that nothing leaked.
//!
//! A drill without load proves nothing, so it fails unless requests succeed both before and after the fault.

mod backups;
mod catalog;
mod clocks;
mod cluster;
mod containers;
mod deployments;
mod disks;
mod history;
mod html;
mod http_updates;
mod joins;
mod load;
mod long_lived_connections;
mod machines;
mod managers;
mod operations;
mod overlap;
mod phases;
mod releases;
mod requests;
mod result;
mod roots;
mod scorecard;
mod stalls;
mod updates;
mod volumes;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Result;

pub use catalog::ALL;
pub use cluster::{Environment, Task, TestCluster};
pub use deployments::COMPOSE;
pub use history::History;
pub use html::page;
pub use load::{RequestRecord, Stream};
pub use phases::DrillContext;
pub use result::{
    Measurement, Outcome, Report, Sample, TimelineEvent, Verdict, commit, machine, soak_summary,
};
pub use scorecard::{Trials, render as scorecard};

/// A drill.
#[derive(Debug, Clone, Copy)]
pub struct Drill {
    /// The name by which it is run.
    pub name: &'static str,
    /// The guarantee that it verifies.
    pub promise: &'static str,
    /// The number of nodes.
    pub nodes: u8,
    /// How many of the nodes are managers.
    pub managers: u8,
    /// The size of the nodes' disks in bytes, if the drill needs a limit.
    pub disk: Option<u64>,
    /// Whether it is safe on a real cluster, because it affects only resources that it created.
    pub for_clusters: bool,
    /// Why it cannot run on VM nodes, if it cannot.
    pub needs_namespaces: Option<&'static str>,
    /// Whether it destroys the cluster. It then brings its own load, and needs a new lab for each trial.
    pub destroys_lab: bool,
    /// Fails if a third-party program that it needs is not installed.
    pub check_programs: fn() -> Result<()>,
    load: Load,
    /// Chooses the nodes to inject faults into, before load is put on the others.
    victims: fn(&mut DrillContext<'_>) -> Result<Vec<String>>,
    /// Injects the fault and takes measurements.
    inject: fn(&mut DrillContext<'_>) -> Result<()>,
}

/// The load on the cluster before and during the fault.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The number of the service's tasks.
    replicas: usize,
    /// Extra options for that service.
    options: &'static str,
    /// Extra options for its network.
    network: &'static str,
    /// Requests per second to its virtual IP.
    virtual_ip: u32,
    /// Requests per second to its published port, across all unaffected nodes.
    published: u32,
    /// Requests per second to its route, at the gateways of these nodes; none without a route.
    gateways: u32,
    /// The pause between two writes of one writer; there are two writers.
    write_pause: Duration,
    /// How long a writer or reader waits for its command.
    call_timeout: Duration,
}

/// The load of most drills.
const DEFAULT_LOAD: Load = Load {
    replicas: 6,
    // A process that has just started may not be listening yet.
    options: "--ready-tcp 80",
    network: "",
    virtual_ip: 50,
    published: 75,
    gateways: 0,
    write_pause: Duration::from_millis(150),
    call_timeout: Duration::from_secs(2),
};

/// The drill of this name.
pub fn find(name: &str) -> Option<&'static Drill> {
    ALL.iter().find(|drill| drill.name == name)
}

/// A pseudorandom number derived from `seed` and the counter `index`.
pub fn derive_seed(seed: u64, index: u64) -> u64 {
    crate::world::rng::Rng::new(seed.wrapping_add(index.wrapping_mul(0x9e37_79b9))).next() >> 32
}

impl Drill {
    /// Runs the drill on a healthy cluster. The fault is injected and repaired `rounds` times under the same load,
    /// or fewer if that takes longer than five minutes; the report has the count. `report` receives progress
    /// messages. `stop` interrupts the drill, which still cleans up.
    ///
    /// Errors are in the report: a drill that could not be carried out has failed.
    pub fn run(
        &self,
        environment: Environment<'_>,
        seed: u64,
        rounds: u32,
        stop: &AtomicBool,
        report: &mut dyn FnMut(Duration, &str),
    ) -> Report {
        phases::run(self, environment, seed, rounds, stop, report)
    }
}
