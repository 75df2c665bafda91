//! A drill with simultaneous faults on two nodes, because real failures often overlap.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::phases::Scene;
use super::updates;
use crate::lab::{Disk, Link};

/// A fault of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    DaemonKilled,
    PowerOff,
    StandStill,
    CutOff,
    Deaf,
    BadLinks,
    SlowDisk,
    WrongClock,
}

impl Fault {
    const ALL: [Self; 8] = [
        Self::DaemonKilled,
        Self::PowerOff,
        Self::StandStill,
        Self::CutOff,
        Self::Deaf,
        Self::BadLinks,
        Self::SlowDisk,
        Self::WrongClock,
    ];

    pub(super) fn message(self) -> &'static str {
        match self {
            Self::DaemonKilled => "loses its daemon",
            Self::PowerOff => "loses power",
            Self::StandStill => "stands still",
            Self::CutOff => "is cut off",
            Self::Deaf => "can send but not receive",
            Self::BadLinks => "has 10% packet loss and added latency",
            Self::SlowDisk => "has a disk limited to two writes per second",
            Self::WrongClock => "has a clock that is 40 minutes ahead",
        }
    }

    /// Whether a manager with this fault cannot vote meanwhile.
    fn silences(self) -> bool {
        match self {
            Self::DaemonKilled | Self::PowerOff | Self::StandStill | Self::CutOff | Self::Deaf => true,
            Self::BadLinks | Self::SlowDisk | Self::WrongClock => false,
        }
    }

    pub(super) fn inject(self, scene: &Scene<'_>, node: &str) -> Result<()> {
        let lab = scene.site.lab()?;
        let others = || -> Result<Vec<String>> {
            Ok(scene.site.nodes()?.into_iter().filter(|other| other != node).collect())
        };
        match self {
            Self::DaemonKilled => lab.daemon_kill(node),
            Self::PowerOff => lab.kill(node),
            Self::StandStill => lab.pause(node),
            Self::CutOff => others()?
                .iter()
                .try_for_each(|other| lab.cut(other, node).and_then(|()| lab.cut(node, other))),
            Self::Deaf => others()?.iter().try_for_each(|other| lab.cut(other, node)),
            Self::BadLinks => {
                let both =
                    |other: &String| [(node.to_owned(), other.clone()), (other.clone(), node.to_owned())];
                let ends: Vec<(String, String)> = others()?.iter().flat_map(both).collect();
                lab.links(&ends, Link { loss: 1_000, delay_us: 30_000, jitter_us: 10_000, ..Link::default() })
            }
            Self::SlowDisk => lab.set_disk(node, Disk::Slow(2)),
            Self::WrongClock => lab.set_clock(node, 40 * 60 * 1000),
        }
    }
}

/// Injects a fault into each of the two victims, every other time during an update.
pub fn overlapping_faults(scene: &mut Scene<'_>) -> Result<()> {
    const LASTING: Duration = Duration::from_secs(6);
    let (victims, managers) = (scene.victims.clone(), scene.site.managers()?);
    let updated = scene.chance(2) == 0;
    if updated {
        let order = updates::ORDERS[scene.chance(updates::ORDERS.len())];
        updates::begin(scene, order)?;
    }
    let (mut silent, mut harmed) = (0, 0);
    for node in &victims {
        let fault = Fault::ALL[scene.chance(Fault::ALL.len())];
        scene.harm(&format!("{node} {}", fault.message()));
        fault.inject(scene, node)?;
        harmed += usize::from(managers.contains(node));
        silent += usize::from(fault.silences() && managers.contains(node));
    }
    let since = scene.now();
    let are_quorum = |some: usize| some > managers.len() / 2;
    if are_quorum(managers.len() - harmed) {
        scene.writable(since, 5_000.0, 30_000.0)?;
    } else {
        // If the quorum needs a manager that can vote but has a fault, writes may succeed or not.
        thread::sleep(LASTING);
        if !are_quorum(managers.len() - silent) {
            let wrong = scene.shots("write").iter().filter(|shot| shot.ok && shot.at > since).count();
            scene.measure("acknowledged_without_quorum", wrong as f64, "count", Some(0.0), Some(0.0));
        }
        // Without a healthy quorum, managers need not be able to list tasks.
        return Ok(());
    }
    // An update replaces containers, which does not count as restarts.
    if updated { Ok(()) } else { scene.restarts(&victims).context("after two faults") }
}
