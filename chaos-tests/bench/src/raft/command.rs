//! Commands from the benchmark to its members: each is one line on a member's standard input, and the response is
//! one line of numbers.

use super::load::Window;
use anyhow::{Context, Result};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the fields are self-explanatory")]
pub enum MemberCommand {
    /// Propose for a while, from several writers in this process. Responds with the successes, the failures, and the
    /// median and 99th percentile latency in milliseconds.
    Propose { writers: usize, window: Window },
    /// Set `keys` keys to values of `bytes` bytes. Responds with the number of failures.
    Fill { keys: u64, bytes: usize },
    /// Make the member with this number a voter. Responds with the time taken, in milliseconds.
    Add { number: usize, addr: SocketAddr },
    /// Report the member's state. Responds with a [`MemberStatus`].
    MemberStatus,
}

impl fmt::Display for MemberCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Propose { writers, window } => {
                write!(f, "propose {writers} {} {}", window.warm_up.as_millis(), window.measured.as_millis())
            }
            Self::Fill { keys, bytes } => write!(f, "fill {keys} {bytes}"),
            Self::Add { number, addr } => write!(f, "add {number} {addr}"),
            Self::MemberStatus => f.write_str("stand"),
        }
    }
}

impl FromStr for MemberCommand {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self> {
        let invalid = || format!("invalid command: {line}");
        let mut tokens = line.split(' ');
        let verb = tokens.next();
        let mut next_token = || tokens.next().with_context(invalid);
        let command = match verb {
            Some("propose") => Self::Propose {
                writers: next_token()?.parse().with_context(invalid)?,
                window: Window {
                    warm_up: Duration::from_millis(next_token()?.parse().with_context(invalid)?),
                    measured: Duration::from_millis(next_token()?.parse().with_context(invalid)?),
                },
            },
            Some("fill") => Self::Fill {
                keys: next_token()?.parse().with_context(invalid)?,
                bytes: next_token()?.parse().with_context(invalid)?,
            },
            Some("add") => Self::Add {
                number: next_token()?.parse().with_context(invalid)?,
                addr: next_token()?.parse().with_context(invalid)?,
            },
            Some("stand") => Self::MemberStatus,
            _ => anyhow::bail!(invalid()),
        };
        anyhow::ensure!(tokens.next().is_none(), invalid());
        Ok(command)
    }
}

/// The state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The leader that the member knows of; 0 if it knows none.
    pub leader: u64,
    pub term: u64,
    /// The last log index that the member has applied.
    pub applied: u64,
    /// The last log index that the member's newest snapshot covers.
    pub snapshot: u64,
    /// The number of voters that the member knows.
    pub voters: u64,
    /// The number of keys that the member holds.
    pub keys: u64,
}

impl MemberStatus {
    /// Encodes the state as a response.
    pub fn numbers(self) -> [u64; 6] {
        [self.leader, self.term, self.applied, self.snapshot, self.voters, self.keys]
    }

    /// Decodes the state from a response.
    pub fn read(values: &[f64]) -> Self {
        let at = |at: usize| values.get(at).map_or(0, |number| *number as u64);
        Self { leader: at(0), term: at(1), applied: at(2), snapshot: at(3), voters: at(4), keys: at(5) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip_through_text() {
        let window = Window { warm_up: Duration::from_millis(300), measured: Duration::from_secs(2) };
        let addr = SocketAddr::from(([127, 0, 0, 1], 4));
        for command in [
            MemberCommand::Propose { writers: 256, window },
            MemberCommand::Fill { keys: 200_000, bytes: 1000 },
            MemberCommand::Add { number: 4, addr },
            MemberCommand::MemberStatus,
        ] {
            assert_eq!(command.to_string().parse::<MemberCommand>().unwrap(), command);
        }
        for line in
            ["", "propose", "propose 1 2", "propose x 1 2", "fill 1", "add 4 here", "stand up", "sing"]
        {
            assert!(line.parse::<MemberCommand>().is_err(), "{line}");
        }
        let member_status = MemberStatus { leader: 1, term: 2, applied: 3, snapshot: 4, voters: 5, keys: 6 };
        assert_eq!(MemberStatus::read(&member_status.numbers().map(|number| number as f64)), member_status);
    }
}
