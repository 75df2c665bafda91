//! `rswarm lab link`: network fault injection.

use std::io::Write;

use crate::lab::{Lab, Link};
use anyhow::{Result, bail};
use clap::Args;

use super::LabName;
use rswarm_formats::short::parse_duration;

/// Add packet loss, delay or a rate limit to links, or restore them if no option is given
#[derive(Debug, Args)]
pub struct LinkArgs {
    #[command(flatten)]
    lab: LabName,
    /// Two nodes, or `all` for the links between all nodes
    #[arg(required = true, num_args = 1..=2, value_name = "NODE")]
    ends: Vec<String>,
    /// Percentage of packets to drop, such as 5%
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, default_value = "0")]
    loss: u16,
    /// Percentage of packets to duplicate
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent, default_value = "0")]
    duplicate: u16,
    /// Delay to add to each packet
    #[arg(long, value_name = "DURATION", value_parser = parse_micros, default_value = "0s")]
    delay: u32,
    /// Maximum variation in the delay; may reorder packets
    #[arg(long, value_name = "DURATION", value_parser = parse_micros, default_value = "0s")]
    jitter: u32,
    /// Rate limit in bits per second, such as 10mbit
    #[arg(long, value_name = "RATE", value_parser = parse_rate, default_value = "0")]
    rate: u64,
    /// Affect only packets from the first node to the second
    #[arg(long)]
    one_way: bool,
}

impl LinkArgs {
    /// Runs the command.
    pub fn run(self, out: &mut impl Write) -> Result<()> {
        let lab = self.lab.open()?;
        let link = Link {
            loss: self.loss,
            duplicate: self.duplicate,
            delay_us: self.delay,
            jitter_us: self.jitter,
            rate: self.rate,
        };
        lab.links(&self.pairs(&lab)?, link)?;
        if link.is_healthy() {
            writeln!(out, "links restored")?;
        } else {
            writeln!(out, "{link}; run `rswarm lab heal{}` to restore all links", self.lab.flag())?;
        }
        Ok(())
    }

    /// The pairs of sender and receiver.
    fn pairs(&self, lab: &Lab) -> Result<Vec<(String, String)>> {
        match self.ends.as_slice() {
            [all] if all == "all" && !self.one_way => {
                let names = lab.names()?;
                let pairs_from = |from: &String| {
                    let peers = names.iter().filter(|to| *to != from).cloned();
                    peers.map(|to| (from.clone(), to)).collect::<Vec<_>>()
                };
                Ok(names.iter().flat_map(pairs_from).collect())
            }
            [from, to] => {
                let mut pairs = vec![(from.clone(), to.clone())];
                if !self.one_way {
                    pairs.push((to.clone(), from.clone()));
                }
                Ok(pairs)
            }
            _ => bail!("specify two nodes, or `all` without --one-way"),
        }
    }
}

/// Parses a percentage into hundredths of a percent.
fn parse_percent(text: &str) -> Result<u16, String> {
    let number: f64 =
        text.trim_end_matches('%').parse().map_err(|_| "expected a percentage such as 5%".to_owned())?;
    if !(0.0..=100.0).contains(&number) {
        return Err("the percentage must be between 0% and 100%".into());
    }
    Ok((number * 100.0).round() as u16)
}

fn parse_micros(text: &str) -> Result<u32, String> {
    let time = parse_duration(text)?;
    u32::try_from(time.as_micros()).map_err(|_| "the delay must be at most 1 minute".into())
}

/// A rate in bits per second.
fn parse_rate(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "" | "bit" => 1,
        "kbit" => 1_000,
        "mbit" => 1_000_000,
        "gbit" => 1_000_000_000,
        _ => return Err("the unit must be bit, kbit, mbit or gbit".into()),
    };
    let number: u64 = digits.parse().map_err(|_| "expected a rate such as 10mbit".to_owned())?;
    number.checked_mul(unit).ok_or_else(|| "the rate is too large".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_rates_and_delays_are_parsed() {
        assert_eq!(
            (parse_percent("5%"), parse_percent("0.25"), parse_percent("100%")),
            (Ok(500), Ok(25), Ok(10_000))
        );
        assert!(
            parse_percent("101%").is_err() && parse_percent("-1").is_err() && parse_percent("much").is_err()
        );
        assert_eq!(
            (parse_rate("10mbit"), parse_rate("64kbit"), parse_rate("9600")),
            (Ok(10_000_000), Ok(64_000), Ok(9_600))
        );
        assert!(
            parse_rate("10mb").is_err()
                && parse_rate("fast").is_err()
                && parse_rate("99999999999999gbit").is_err()
        );
        assert_eq!(parse_micros("20ms"), Ok(20_000));
        assert!(parse_micros("2h").is_err());
    }
}
