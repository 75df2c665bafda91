//! The overlay, measured in network namespaces without a cluster: throughput and CPU time compared with the
//! kernel's VXLAN, the impact of a node failure on clients, and memory usage.

mod flow;
mod loss;
mod memory;
mod place;
mod poor;
mod speed;
mod steady;
mod wire;
mod wireguard;

use super::figure::Figure;
use super::note;
use anyhow::{Context, Result};
use std::sync::atomic::AtomicBool;

/// How often each network is measured by default.
const ROUNDS: usize = 7;
/// How often a node is lost for each way of connecting.
const LOSSES: usize = 3;

/// Measures everything. Blocks. Returns soon after `interrupted` is set, with everything removed.
pub fn run(trials: Option<usize>, interrupted: &AtomicBool, figures: &mut Vec<Figure>) -> Result<()> {
    figures.extend(memory::run().context("memory")?);
    note(
        "overlay: both ends of all traffic run on this machine too; wires carry 1500 bytes and segment nothing",
    );
    if !wireguard::is_installed() {
        note("wireguard-go: not measured (not installed)");
    }
    figures.extend(speed::run(trials.unwrap_or(ROUNDS), interrupted).context("speed")?);
    figures.extend(loss::run(trials.unwrap_or(LOSSES).min(LOSSES), interrupted).context("loss")?);
    Ok(())
}
