//! Images whose tag tells what they do. Each version has its own number, so a container shows where it came from.

use anyhow::{Context as _, Error, Result};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The value of a variable that viewers must not see. Failing health checks print it.
pub const PRIVATE_VALUE: &str = "private-value";
/// What each value of a secret begins with; its number follows.
pub const SECRET_PREFIX: &str = "secret-value-";
/// The same for a config.
pub const CONFIG_PREFIX: &str = "config-value-";

words! {
    /// An image's repository.
    Program {
        /// A server with a health check.
        App = "app",
        /// Raises its service's schema to its own number, and fails on a newer schema.
        Migrate = "migrate",
        /// Runs briefly.
        Report = "report",
    }
}

words! {
    Behavior {
        Good = "good",
        /// A one-shot program that takes half a minute.
        Slow = "slow",
        Crash = "crash",
        /// Never passes its health check.
        Unhealthy = "unhealthy",
        /// Passes its health check, but answers requests with 500.
        Errors = "errors",
        /// Works for a while after its first start, and crashes ever after.
        Late = "late",
        /// Cannot be pulled.
        Missing = "missing",
    }
}

/// An image's tag: `3`, or `3-crash`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub number: u32,
    pub behavior: Behavior,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Image {
    pub program: Program,
    pub version: Version,
}

impl Image {
    /// The command of `compose-run`.
    pub const ONE_OFF: Self =
        Self { program: Program::Report, version: Version { number: 0, behavior: Behavior::Slow } };

    pub fn is_good(self) -> bool {
        matches!(self.version.behavior, Behavior::Good | Behavior::Slow)
    }

    pub fn fails_at_once(self) -> bool {
        matches!(self.version.behavior, Behavior::Crash | Behavior::Unhealthy | Behavior::Missing)
    }

    pub fn is_server(self) -> bool {
        self.program == Program::App
    }

    /// How long a one-shot program runs.
    pub fn run_time(self) -> Duration {
        Duration::from_secs(if self.version.behavior == Behavior::Slow { 30 } else { 2 })
    }
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (number, behavior) = text.split_once('-').unwrap_or((text, Behavior::Good.word()));
        let number = number.parse().with_context(|| format!("`{text}` is not a version"))?;
        Ok(Self { number, behavior: behavior.parse()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.behavior {
            Behavior::Good => write!(f, "{}", self.number),
            behavior => write!(f, "{}-{behavior}", self.number),
        }
    }
}

impl FromStr for Image {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let name = text.split_once('@').map_or(text, |(name, _digest)| name);
        let (program, version) = name.split_once(':').with_context(|| format!("`{text}` has no tag"))?;
        Ok(Self { program: program.parse()?, version: version.parse()? })
    }
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.program, self.version)
    }
}

/// The number of a secret's or config's value.
pub fn value_number(prefix: &str, value: &[u8]) -> Option<u32> {
    str::from_utf8(value).ok()?.strip_prefix(prefix)?.parse().ok()
}
