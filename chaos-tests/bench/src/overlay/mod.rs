//! The overlay, measured in network namespaces without a cluster: throughput and CPU time compared with the
//! kernel's VXLAN, the impact of a node failure on clients, and memory usage.

mod flow;
mod loss;
mod lossy_link;
mod memory;
mod offload;
mod scenarios;
mod speed;
mod topology;
mod wireguard;

use super::figure::Figure;
use super::log_progress;
use anyhow::{Context, Result};
use std::sync::atomic::AtomicBool;

/// How often each network is measured by default.
const ROUNDS: usize = 7;
/// How often a node is lost for each way of connecting.
const NODE_LOSS_ROUNDS: usize = 3;

/// Measures everything. Blocks. Returns soon after `interrupted` is set, with everything removed.
pub fn run(trials: Option<usize>, interrupted: &AtomicBool, figures: &mut Vec<Figure>) -> Result<()> {
    figures.extend(memory::run().context("memory")?);
    log_progress(
        "overlay: both endpoints run on this machine; links have an MTU of 1500 and no segmentation offload",
    );
    if !wireguard::is_installed() {
        log_progress("wireguard-go: not measured (not installed)");
    }
    figures.extend(speed::run(trials.unwrap_or(ROUNDS), interrupted).context("speed")?);
    figures.extend(
        loss::run(trials.unwrap_or(NODE_LOSS_ROUNDS).min(NODE_LOSS_ROUNDS), interrupted).context("loss")?,
    );
    Ok(())
}
