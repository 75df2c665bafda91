//! Runs the same binary with `docker run`, until it has exited and its container is removed.

use super::oci::Bundle;
use super::program::{self, TimestampPipe};
use crate::machine::find_binary;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A running dockerd.
pub struct Docker {
    path: PathBuf,
    /// The directory for its commands' error output.
    stderr_dir: PathBuf,
    image: String,
    version: String,
}

impl Docker {
    /// Finds the dockerd that `docker` connects to, and imports the image. `None` if there is no dockerd.
    pub fn find(base: &Path) -> Result<Option<Self>> {
        let Some(path) = find_binary("docker") else { return Ok(None) };
        let result = Command::new(&path).args(["version", "--format", "{{.Server.Version}}"]).output();
        let Some(output) = result.ok().filter(|output| output.status.success()) else {
            return Ok(None);
        };
        let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let root = base.join("docker/root");
        let stderr_dir = base.join("docker/errors");
        program::create_image(&root)?;
        std::fs::create_dir(&stderr_dir)
            .with_context(|| format!("cannot create {}", stderr_dir.display()))?;
        let image = format!("rswarm-bench-exec-{}", std::process::id());
        let mut import = Command::new(&path);
        import.args(["import", "-", &image]).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut import = import.spawn().context("cannot start docker")?;
        let archive = import.stdin.take().context("`docker import` has no stdin pipe")?;
        let mut archive = tar::Builder::new(archive);
        archive.append_dir_all(".", &root).context("cannot write the image to `docker import`")?;
        drop(archive.into_inner().context("cannot write the image to `docker import`")?);
        ensure!(import.wait()?.success(), "`docker import` failed");
        Ok(Some(Self { path, stderr_dir, image, version }))
    }

    pub fn version(&self) -> &str {
        &self.version
    }

    /// A container without a network, as with the other runtimes.
    pub fn bundle(&self, id: &str, timestamp_pipe: &TimestampPipe) -> Result<Bundle> {
        let mut command = Command::new(&self.path);
        command.args(["run", "--rm", "--network", "none", "--name", id, "--volume"]);
        command.arg(format!("{}:{}", timestamp_pipe.directory().display(), program::STAMP_MOUNT_PATH));
        command.args([&self.image, program::PATH]);
        Bundle::new(command, self.stderr_dir.join(id))
    }

    /// Removes the image.
    pub fn clean_up(&self) {
        let mut command = Command::new(&self.path);
        let _ = command.args(["image", "rm", "--force", &self.image]).stdout(Stdio::null()).status();
    }
}
