//! The time that a lab of five nodes takes to become a cluster, and to be removed without a trace.

use super::figure::Stat::{Max, Sum};
use super::figure::{Figure, Samples, figures};
use super::log_progress;
use anyhow::{Context, Result};
use rswarm_chaos::lab::{Lab, Options, traces};
use std::fs;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

const NODES: u8 = 5;
const MANAGERS: u8 = 3;

/// Creates and removes the lab `trials` times.
pub fn run(name: &str, trials: usize, interrupted: &AtomicBool) -> Result<Vec<Figure>> {
    let program = std::env::current_exe().context("cannot find the current executable")?;
    let options = Options { name: name.into(), nodes: NODES, managers: MANAGERS, ..Options::new(program) };
    let mut up_times = Samples::default();
    let mut down = Samples::default();
    let mut leftovers = Samples::default();
    for number in 1..=trials {
        let started_at = Instant::now();
        let lab = Lab::up_with(&options, &mut |_, _| (), interrupted)?;
        up_times.push(started_at.elapsed().as_secs_f64() * 1e3);
        let link = lab.status()?.link.context("the lab has no network interface")?;
        let link = fs::read_to_string(format!("/sys/class/net/{link}/ifindex"))
            .context("cannot read the lab's interface index")?;
        let directory = lab.directory().to_path_buf();
        let started_at = Instant::now();
        Lab::down(&options.base, name)?;
        down.push(started_at.elapsed().as_secs_f64() * 1e3);
        drop(lab);
        let traces = traces(&directory, Some(&link));
        leftovers.push(traces.len() as f64);
        traces.iter().for_each(|trace| log_progress(&format!("left behind: {trace}")));
        log_progress(&format!("lab {number} of {trials} was created and removed"));
    }
    Ok(figures([
        ("lab.up_ms", "time to create a five-node cluster, maximum", Max, &up_times, "ms", "<=5000"),
        ("lab.down_ms", "time to remove it, maximum", Max, &down, "ms", "<=2000"),
        ("lab.left_behind", "leaked resources", Sum, &leftovers, "count", "<=0"),
    ]))
}
