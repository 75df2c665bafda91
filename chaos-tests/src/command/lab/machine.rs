//! `rswarm lab clock|disk|cpu`: clock, disk and CPU faults on a single node.

use std::io::Write;
use std::time::Duration;

use crate::lab;
use anyhow::Result;
use clap::Args;

use super::LabName;
use rswarm_formats::short::{self, parse_duration};

/// Skew a node's clock relative to this machine's, or reset it
#[derive(Debug, Args)]
pub struct Clock {
    #[command(flatten)]
    lab: LabName,
    /// Node to change
    node: String,
    /// Offset, such as 45m or -1h; 0 resets the clock
    #[arg(allow_hyphen_values = true, value_name = "OFFSET", value_parser = parse_offset)]
    by: i64,
}

impl Clock {
    /// Runs the command.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        self.lab.open()?.set_clock(&self.node, self.by)?;
        Ok(writeln!(out, "{}", format_clock_offset(&self.node, self.by))?)
    }
}

/// Throttle, fill or fail a node's disk, or restore it if no option is given
#[derive(Debug, Args)]
pub struct Disk {
    #[command(flatten)]
    lab: LabName,
    /// Node to change
    node: String,
    /// Maximum writes per second
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..), group = "fault")]
    writes: Option<u32>,
    /// Fill the disk; requires a lab created with --disk or --backend vm
    #[arg(long, group = "fault")]
    full: bool,
    /// Fail every write; requires a lab created with --backend vm
    #[arg(long, group = "fault")]
    failing: bool,
}

impl Disk {
    /// Runs the command.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        let node = &self.node;
        let (disk, message) = match (self.writes, self.full, self.failing) {
            (Some(writes), ..) => (
                lab::Disk::Slow(writes),
                format!("is limited to {writes} writes per second until it is powered off"),
            ),
            (_, true, _) => (lab::Disk::Full, "has a full disk".to_owned()),
            (.., true) => (lab::Disk::Failing, "cannot write to its disk until it is powered off".to_owned()),
            _ => (lab::Disk::Healthy, "has a healthy disk".to_owned()),
        };
        self.lab.open()?.set_disk(node, disk)?;
        Ok(writeln!(out, "{node} {message}")?)
    }
}

/// Limit the CPU of a node's daemon, or remove the limit if no option is given
#[derive(Debug, Args)]
pub struct Cpu {
    #[command(flatten)]
    lab: LabName,
    /// Node to change
    node: String,
    /// CPU limit for the daemon, as a percentage of one CPU; with --backend vm, it applies to the whole VM
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(i64::from(lab::CPU_PERCENT_MIN)..))]
    percent: Option<u32>,
}

impl Cpu {
    /// Runs the command.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        self.lab.open()?.set_cpu(&self.node, self.percent)?;
        let message = match self.percent {
            Some(percent) => format!("a CPU limit of {percent}% until it is powered off"),
            None => "no CPU limit".to_owned(),
        };
        Ok(writeln!(out, "{} has {message}", self.node)?)
    }
}

/// Formats a node's clock offset as a status line.
pub fn format_clock_offset(node: &str, ahead_ms: i64) -> String {
    let offset = short::format_duration(Duration::from_millis(ahead_ms.unsigned_abs()));
    match ahead_ms {
        0 => format!("clock: {node} is in sync"),
        1.. => format!("clock: {node} is {offset} ahead"),
        _ => format!("clock: {node} is {offset} behind"),
    }
}

/// An offset in milliseconds.
fn parse_offset(text: &str) -> Result<i64, String> {
    let (sign, digits) = match text.split_at_checked(1) {
        Some(("-", rest)) => (-1, rest),
        Some(("+", rest)) => (1, rest),
        _ => (1, text),
    };
    if digits == "0" {
        return Ok(0);
    }
    let time = parse_duration(digits)?;
    i64::try_from(time.as_millis()).map(|ms| sign * ms).map_err(|_| "the offset is too large".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_can_be_ahead_or_behind() {
        assert_eq!(
            (parse_offset("45m"), parse_offset("+1h"), parse_offset("-90s")),
            (Ok(2_700_000), Ok(3_600_000), Ok(-90_000))
        );
        assert_eq!((parse_offset("0"), parse_offset("-0")), (Ok(0), Ok(0)));
        assert!(parse_offset("").is_err() && parse_offset("-").is_err() && parse_offset("soon").is_err());
        assert!(
            format_clock_offset("n1", -90_000).ends_with("behind")
                && format_clock_offset("n1", 0).ends_with("in sync")
        );
    }
}
