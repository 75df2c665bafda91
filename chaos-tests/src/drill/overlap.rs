//! A drill with simultaneous faults on two nodes, because real failures often overlap.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::phases::DrillContext;
use super::updates;
use crate::lab::{Disk, Link};

/// A fault of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    DaemonKilled,
    PowerOff,
    Freeze,
    Partition,
    InboundBlocked,
    BadLinks,
    SlowDisk,
    ClockSkew,
}

impl Fault {
    const ALL: [Self; 8] = [
        Self::DaemonKilled,
        Self::PowerOff,
        Self::Freeze,
        Self::Partition,
        Self::InboundBlocked,
        Self::BadLinks,
        Self::SlowDisk,
        Self::ClockSkew,
    ];

    pub(super) fn message(self) -> &'static str {
        match self {
            Self::DaemonKilled => "loses its daemon",
            Self::PowerOff => "loses power",
            Self::Freeze => "is frozen",
            Self::Partition => "is cut off",
            Self::InboundBlocked => "can send but not receive",
            Self::BadLinks => "has 10% packet loss and added latency",
            Self::SlowDisk => "has a disk limited to two writes per second",
            Self::ClockSkew => "has a clock that is 40 minutes ahead",
        }
    }

    /// Whether a manager with this fault cannot vote meanwhile.
    fn prevents_voting(self) -> bool {
        match self {
            Self::DaemonKilled | Self::PowerOff | Self::Freeze | Self::Partition | Self::InboundBlocked => {
                true
            }
            Self::BadLinks | Self::SlowDisk | Self::ClockSkew => false,
        }
    }

    pub(super) fn inject(self, ctx: &DrillContext<'_>, node: &str) -> Result<()> {
        let lab = ctx.cluster.lab()?;
        let other_nodes = || -> Result<Vec<String>> {
            Ok(ctx.cluster.nodes()?.into_iter().filter(|other| other != node).collect())
        };
        match self {
            Self::DaemonKilled => lab.daemon_kill(node),
            Self::PowerOff => lab.kill(node),
            Self::Freeze => lab.pause(node),
            Self::Partition => other_nodes()?
                .iter()
                .try_for_each(|other| lab.cut(other, node).and_then(|()| lab.cut(node, other))),
            Self::InboundBlocked => other_nodes()?.iter().try_for_each(|other| lab.cut(other, node)),
            Self::BadLinks => {
                let both_directions =
                    |other: &String| [(node.to_owned(), other.clone()), (other.clone(), node.to_owned())];
                let links: Vec<(String, String)> = other_nodes()?.iter().flat_map(both_directions).collect();
                lab.links(
                    &links,
                    Link { loss: 1_000, delay_us: 30_000, jitter_us: 10_000, ..Link::default() },
                )
            }
            Self::SlowDisk => lab.set_disk(node, Disk::Slow(2)),
            Self::ClockSkew => lab.set_clock(node, 40 * 60 * 1000),
        }
    }
}

/// Injects a fault into each of the two victims, every other time during an update.
pub fn overlapping_faults(ctx: &mut DrillContext<'_>) -> Result<()> {
    const FAULT_DURATION: Duration = Duration::from_secs(6);
    let victims = ctx.victims.clone();
    let managers = ctx.cluster.managers()?;
    let updated = ctx.random_below(2) == 0;
    if updated {
        let order = updates::ORDERS[ctx.random_below(updates::ORDERS.len())];
        updates::start_update(ctx, order)?;
    }
    let mut non_voting = 0;
    let mut faulty = 0;
    for node in &victims {
        let fault = Fault::ALL[ctx.random_below(Fault::ALL.len())];
        ctx.record_fault(&format!("{node} {}", fault.message()));
        fault.inject(ctx, node)?;
        faulty += usize::from(managers.contains(node));
        non_voting += usize::from(fault.prevents_voting() && managers.contains(node));
    }
    let since = ctx.now();
    let are_quorum = |count: usize| count > managers.len() / 2;
    if are_quorum(managers.len() - faulty) {
        ctx.measure_write_outage(since, 5_000.0, 30_000.0)?;
    } else {
        // If the quorum needs a manager that can vote but has a fault, writes may succeed or not.
        thread::sleep(FAULT_DURATION);
        if !are_quorum(managers.len() - non_voting) {
            let acknowledged =
                ctx.records("write").iter().filter(|record| record.ok && record.at > since).count();
            ctx.measure("acknowledged_without_quorum", acknowledged as f64, "count", Some(0.0), Some(0.0));
        }
        // Without a healthy quorum, managers need not be able to list tasks.
        return Ok(());
    }
    // An update replaces containers, which does not count as restarts.
    if updated { Ok(()) } else { ctx.count_restarts(&victims).context("after two faults") }
}
