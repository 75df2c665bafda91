//! A run as one line of text: the format of the files with past failures, and of a search's results.

use super::Options;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The maximum duration of fault injection that a line may specify, in seconds.
const FAULT_SECONDS_MAX: u64 = 7 * 86_400;
/// The maximum length of a list of skipped events; a search writes shorter ones.
const SKIPPED_MAX: usize = 100_000;

/// The faults, user requests and operations to skip in a run, by sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SkippedEvents {
    /// Injected faults.
    pub faults: BTreeSet<u32>,
    /// User requests.
    pub user_requests: BTreeSet<u32>,
    /// Operations.
    pub operations: BTreeSet<u32>,
}

/// A run that can be repeated.
#[derive(Clone, Debug)]
pub struct Replay {
    /// Its seed.
    pub seed: u64,
    /// The duration of fault injection, and the events to skip.
    pub options: Options,
}

/// The format of `tests/seeds`: a seed, the seconds of fault injection unless 120, and the events to skip.
impl fmt::Display for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        let skipped = &self.options.skipped;
        let default = self.options.fault_duration == Options::default().fault_duration;
        if !default || *skipped != SkippedEvents::default() || !self.options.operations {
            write!(f, " {}", self.options.fault_duration.as_secs())?;
        }
        if !self.options.operations {
            write!(f, " without-operations")?;
        }
        let SkippedEvents { faults, user_requests, operations } = skipped;
        for (token, numbers) in [("faults", faults), ("wishes", user_requests), ("operations", operations)] {
            if !numbers.is_empty() {
                let numbers: Vec<String> = ranges(numbers).collect();
                write!(f, " without-{token}={}", numbers.join(","))?;
            }
        }
        Ok(())
    }
}

/// `3`, or `3-7` for consecutive numbers.
fn ranges(numbers: &BTreeSet<u32>) -> impl Iterator<Item = String> {
    let mut rows: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match rows.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(*number) => *last = *number,
            _ => rows.push((*number, *number)),
        }
    }
    rows.into_iter()
        .map(|(first, last)| if first == last { first.to_string() } else { format!("{first}-{last}") })
}

impl FromStr for Replay {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut tokens = line.split_whitespace();
        let seed = tokens.next().ok_or("expected a seed, but the line is empty")?;
        let seed =
            seed.parse().map_err(|_| format!("`{seed}` is not a seed: a line begins with a whole number"))?;
        let mut options = Options::default();
        for token in tokens {
            if let Some(list) = token.strip_prefix("without-faults=") {
                options.skipped.faults = numbers(list)?;
            } else if let Some(list) = token.strip_prefix("without-wishes=") {
                options.skipped.user_requests = numbers(list)?;
            } else if let Some(list) = token.strip_prefix("without-operations=") {
                options.skipped.operations = numbers(list)?;
            } else if token == "without-operations" {
                options.operations = false;
            } else {
                let seconds = token.parse().ok().filter(|seconds| *seconds <= FAULT_SECONDS_MAX);
                let seconds = seconds.ok_or_else(|| {
                    format!("`{token}` is neither a duration in seconds nor a list of events to skip")
                })?;
                options.fault_duration = Duration::from_secs(seconds);
            }
        }
        Ok(Self { seed, options })
    }
}

fn numbers(list: &str) -> Result<BTreeSet<u32>, String> {
    let mut all = BTreeSet::new();
    for part in list.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let bad = || format!("`{part}` is neither a number nor a range such as 3-7");
        let first: u32 = first.parse().map_err(|_| bad())?;
        let last: u32 = last.parse().map_err(|_| bad())?;
        if last < first || (last - first) as usize >= SKIPPED_MAX - all.len() {
            return Err(bad());
        }
        all.extend(first..=last);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_line_round_trips() {
        for line in [
            "402",
            "7 30",
            "7 120 without-faults=0-4,9",
            "1 5 without-faults=3 without-wishes=0,2-3",
            "1 120 without-operations",
            "2 9 without-wishes=1 without-operations=0,3-5",
        ] {
            let replay: Replay = line.parse().unwrap();
            assert_eq!(replay.to_string(), line);
        }
        assert_eq!("7 120".parse::<Replay>().unwrap().to_string(), "7");
    }

    #[test]
    fn invalid_lines_are_rejected() {
        for line in ["", "x", "1 x", "1 2 without-faults=9-1", "1 2 without-faults=0-4000000000", "1 -3"] {
            assert!(line.parse::<Replay>().is_err(), "{line}");
        }
    }
}
