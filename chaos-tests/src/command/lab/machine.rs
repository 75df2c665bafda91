//! `rswarm lab clock|disk|cpu`: a node's own clock, disk and share of the processors.

use std::io::Write;
use std::time::Duration;

use crate::lab;
use anyhow::Result;
use clap::Args;

use super::Name;
use rswarm_formats::short::{self, parse_duration};

/// Set a node's clock ahead of this machine's, behind it, or right again
#[derive(Debug, Args)]
pub struct Clock {
    #[command(flatten)]
    lab: Name,
    /// Node to change
    node: String,
    /// Offset: 45m, -1h; 0 sets the clock right
    #[arg(allow_hyphen_values = true, value_name = "OFFSET", value_parser = offset)]
    by: i64,
}

impl Clock {
    /// Carries the command out.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        self.lab.open()?.set_clock(&self.node, self.by)?;
        Ok(writeln!(out, "{}", told(&self.node, self.by))?)
    }
}

/// Slow down a node's disk, fill it or let it fail, or repair it if no option is given
#[derive(Debug, Args)]
pub struct Disk {
    #[command(flatten)]
    lab: Name,
    /// Node to change
    node: String,
    /// Writes per second that the disk takes
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..), group = "matter")]
    writes: Option<u32>,
    /// Fill the disk; the lab must be made with --disk or --backend vm
    #[arg(long, group = "matter")]
    full: bool,
    /// Let every write fail; the lab must be made with --backend vm
    #[arg(long, group = "matter")]
    failing: bool,
}

impl Disk {
    /// Carries the command out.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        let node = &self.node;
        let (disk, words) = match (self.writes, self.full, self.failing) {
            (Some(writes), ..) => {
                (lab::Disk::Slow(writes), format!("writes {writes} times a second, until it is switched off"))
            }
            (_, true, _) => (lab::Disk::Full, "has no room on its disk".to_owned()),
            (.., true) => {
                (lab::Disk::Failing, "cannot write to its disk, until it is switched off".to_owned())
            }
            _ => (lab::Disk::Well, "has a disk that is well".to_owned()),
        };
        self.lab.open()?.set_disk(node, disk)?;
        Ok(writeln!(out, "{node} {words}")?)
    }
}

/// Slow down a node's daemon, or remove the limit if no option is given
#[derive(Debug, Args)]
pub struct Cpu {
    #[command(flatten)]
    lab: Name,
    /// Node to change
    node: String,
    /// Share of one processor that the daemon gets at most; in a lab made with --backend vm this limits the
    /// whole machine
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(i64::from(lab::PROCESSOR_MIN)..))]
    percent: Option<u32>,
}

impl Cpu {
    /// Carries the command out.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        self.lab.open()?.set_processor(&self.node, self.percent)?;
        let words = match self.percent {
            Some(percent) => format!("{percent} % of a processor, until it is switched off"),
            None => "as much of the processors as there is".to_owned(),
        };
        Ok(writeln!(out, "{} has {words}", self.node)?)
    }
}

/// A line about a node's clock.
pub fn told(node: &str, ahead_ms: i64) -> String {
    let by = short::duration(Duration::from_millis(ahead_ms.unsigned_abs()));
    match ahead_ms {
        0 => format!("clock: {node} is right"),
        1.. => format!("clock: {node} is {by} ahead"),
        _ => format!("clock: {node} is {by} behind"),
    }
}

/// An offset in milliseconds.
fn offset(text: &str) -> Result<i64, String> {
    let (sign, digits) = match text.split_at_checked(1) {
        Some(("-", rest)) => (-1, rest),
        Some(("+", rest)) => (1, rest),
        _ => (1, text),
    };
    if digits == "0" {
        return Ok(0);
    }
    let time = parse_duration(digits)?;
    i64::try_from(time.as_millis()).map(|ms| sign * ms).map_err(|_| "no clock is that wrong".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_can_be_ahead_or_behind() {
        assert_eq!(
            (offset("45m"), offset("+1h"), offset("-90s")),
            (Ok(2_700_000), Ok(3_600_000), Ok(-90_000))
        );
        assert_eq!((offset("0"), offset("-0")), (Ok(0), Ok(0)));
        assert!(offset("").is_err() && offset("-").is_err() && offset("soon").is_err());
        assert!(told("n1", -90_000).ends_with("behind") && told("n1", 0).ends_with("right"));
    }
}
