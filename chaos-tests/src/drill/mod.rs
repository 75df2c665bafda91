//! Drills: each states a guarantee, puts a cluster under load, injects a fault, measures, repairs, and checks that
//! the cluster recovers, that no acknowledged write was lost and that nothing leaked.
//!
//! A drill without load proves nothing, so it fails unless requests succeed both before and after the fault.

mod catalog;
mod clocks;
mod containers;
mod deployments;
mod disks;
mod history;
mod html;
mod http_updates;
mod joins;
mod lasting_connections;
mod load;
mod machines;
mod operations;
mod overlap;
mod phases;
mod requests;
mod result;
mod roots;
mod scorecard;
mod site;
mod stalls;
mod updates;
mod volumes;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Result;

pub use catalog::ALL;
pub use deployments::COMPOSE;
pub use history::History;
pub use html::page;
pub use load::{Shot, Stream};
pub use phases::Scene;
pub use result::{Line, Mark, Report, Sample, Verdict, commit, machine};
pub use scorecard::{Trials, render as scorecard};
pub use site::{Ground, Site, Task};

/// A drill.
#[derive(Debug, Clone, Copy)]
pub struct Drill {
    /// The name by which it is run.
    pub name: &'static str,
    /// The claim that it proves.
    pub promise: &'static str,
    /// The number of nodes.
    pub nodes: u8,
    /// The number of managers among them.
    pub managers: u8,
    /// The size of the nodes' disks in bytes, if the drill needs a limit.
    pub disk: Option<u64>,
    /// Whether it is safe on a real cluster, because it affects only resources that it created.
    pub for_clusters: bool,
    /// Why it cannot run on VM nodes, if it cannot.
    pub needs_namespaces: Option<&'static str>,
    load: Load,
    /// Chooses the nodes to inject faults into, before load is put on the others.
    victims: fn(&mut Scene<'_>) -> Result<Vec<String>>,
    /// Injects the fault and takes measurements.
    act: fn(&mut Scene<'_>) -> Result<()>,
}

/// The load on the cluster before and during the fault.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The number of the service's tasks.
    replicas: usize,
    /// More options of that service.
    options: &'static str,
    /// More options of its network.
    network: &'static str,
    /// Requests a second to its virtual IP.
    virtual_ip: u32,
    /// Requests per second to its published port, across all unaffected nodes.
    published: u32,
    /// Requests a second to its route, at the gateways of these nodes; none without a route.
    gateways: u32,
    /// The pause between two writes of one writer; there are two writers.
    write_pause: Duration,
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
};

/// The drill of this name.
pub fn find(name: &str) -> Option<&'static Drill> {
    ALL.iter().find(|drill| drill.name == name)
}

/// A pseudorandom number derived from `seed` and the counter `turn`.
pub fn chance(seed: u64, turn: u64) -> u64 {
    crate::world::rng::Rng::new(seed.wrapping_add(turn.wrapping_mul(0x9e37_79b9))).next() >> 32
}

impl Drill {
    /// Runs the drill on a healthy cluster. The fault is injected and repaired `rounds` times under the same load,
    /// or fewer if that takes longer than five minutes; the report has the count. `report` receives progress
    /// messages. `stop` interrupts the drill, which still cleans up.
    ///
    /// Errors are in the report: a drill that could not be carried out has failed.
    pub fn run(
        &self,
        ground: Ground<'_>,
        seed: u64,
        rounds: u32,
        stop: &AtomicBool,
        report: &mut dyn FnMut(Duration, &str),
    ) -> Report {
        phases::run(self, ground, seed, rounds, stop, report)
    }
}
