//! The time that a lab of five nodes takes to become a cluster, and to be removed without a trace.

use super::figure::Of::{Max, Sum};
use super::figure::{Figure, Samples, figures};
use super::note;
use anyhow::{Context, Result};
use rswarm_chaos::lab::{Lab, Options, traces};
use std::fs;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

const NODES: u8 = 5;
const MANAGERS: u8 = 3;

/// Makes and removes the lab `trials` times.
pub fn run(name: &str, trials: usize, interrupted: &AtomicBool) -> Result<Vec<Figure>> {
    let program = std::env::current_exe().context("cannot find the file of this program")?;
    let options = Options { name: name.into(), nodes: NODES, managers: MANAGERS, ..Options::new(program) };
    let (mut up, mut down, mut left) = (Samples::default(), Samples::default(), Samples::default());
    for number in 1..=trials {
        let started_at = Instant::now();
        let lab = Lab::up_with(&options, &mut |_, _| (), interrupted)?;
        up.push(started_at.elapsed().as_secs_f64() * 1e3);
        let link = lab.status()?.link.context("a lab that is up has a link")?;
        let link =
            fs::read_to_string(format!("/sys/class/net/{link}/ifindex")).context("its link is gone")?;
        let directory = lab.directory().to_path_buf();
        let started_at = Instant::now();
        Lab::down(&options.base, name)?;
        down.push(started_at.elapsed().as_secs_f64() * 1e3);
        drop(lab);
        let traces = traces(&directory, Some(&link));
        left.push(traces.len() as f64);
        traces.iter().for_each(|trace| note(&format!("left behind: {trace}")));
        note(&format!("lab {number} of {trials} came and went"));
    }
    Ok(figures([
        ("lab.up_ms", "five nodes: until they are a cluster, the slowest", Max, &up, "ms", "<=5000"),
        ("lab.down_ms", "until they are gone, the slowest", Max, &down, "ms", "<=2000"),
        ("lab.left_behind", "what was left of them", Sum, &left, "count", "<=0"),
    ]))
}
