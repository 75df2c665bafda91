//! The `rswarm.toml` that `lab up --config` gives to every node.

use std::{fs, path::Path};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

/// The keys that the lab sets for each node, so that a value in the file would have no effect.
const RESERVED_KEYS: [&str; 6] =
    ["state-dir", "run-dir", "socket", "cgroup-parent", "listen-addr", "egress-target"];

/// Checks a configuration file as the daemon does when it starts. The binary provides it, because the lab does not
/// depend on the daemon.
pub type ValidateConfig = fn(&Path) -> Result<()>;

/// The text of a valid configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeConfig(String);

impl NodeConfig {
    /// Reads and validates a file.
    pub fn read(path: &Path, validate: ValidateConfig) -> Result<Self> {
        let unreadable = || format!("cannot read {}", path.display());
        // A pipe could be read only once.
        let is_file = fs::metadata(path).with_context(unreadable)?.is_file();
        ensure!(is_file, "--config needs a regular file, and {} is not one", path.display());
        validate(path)?;
        let config = Self(fs::read_to_string(path).with_context(unreadable)?);
        if let Some(key) = RESERVED_KEYS.iter().find(|key| config.has_key(key)) {
            bail!("remove `{key}` from {}: the lab sets it for each node", path.display());
        }
        Ok(config)
    }

    pub(super) fn text(&self) -> &str {
        &self.0
    }

    /// Whether the file sets this top-level key.
    pub(super) fn has_key(&self, key: &str) -> bool {
        self.0.parse::<toml::Table>().is_ok_and(|table| table.contains_key(key))
    }
}
