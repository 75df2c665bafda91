//! Shorter ways to run commands on a cluster.

use crate::cluster::{Cluster, eventually};
use anyhow::{Result, ensure};

impl Cluster {
    /// As [`Self::ok`], for a line whose words are the arguments.
    pub fn run(&self, node: &str, line: &str) -> Result<String> {
        self.ok(node, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Waits until the output of a command contains `expected`, and returns that output.
    pub fn wait_for_output(&self, node: &str, line: &str, expected: &str) -> Result<String> {
        let mut output = String::new();
        eventually(&format!("`{line}` on {node} prints \"{expected}\""), 20, || {
            output = self.run(node, line)?;
            ensure!(output.contains(expected), "{output}");
            Ok(true)
        })?;
        Ok(output)
    }
}
