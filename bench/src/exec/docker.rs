//! Runs the same binary with `docker run`, until it has exited and its container is removed.

use super::oci::Bundle;
use super::program::{self, Stamp};
use crate::machine::installed;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A running dockerd.
pub struct Docker {
    path: PathBuf,
    /// The directory for its commands' error output.
    errors: PathBuf,
    image: String,
    version: String,
}

impl Docker {
    /// Finds the dockerd that `docker` connects to, and imports the image. `None` if there is no dockerd.
    pub fn find(base: &Path) -> Result<Option<Self>> {
        let Some(path) = installed("docker") else { return Ok(None) };
        let requested = Command::new(&path).args(["version", "--format", "{{.Server.Version}}"]).output();
        let Some(response) = requested.ok().filter(|response| response.status.success()) else {
            return Ok(None);
        };
        let version = String::from_utf8_lossy(&response.stdout).trim().to_owned();
        let (root, errors) = (base.join("docker/root"), base.join("docker/errors"));
        program::image(&root)?;
        std::fs::create_dir(&errors).with_context(|| format!("cannot make {}", errors.display()))?;
        let image = format!("rswarm-bench-exec-{}", std::process::id());
        let mut import = Command::new(&path);
        import.args(["import", "-", &image]).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut import = import.spawn().context("cannot start docker")?;
        let archive = import.stdin.take().context("docker takes no image")?;
        let mut archive = tar::Builder::new(archive);
        archive.append_dir_all(".", &root).context("cannot give docker the image")?;
        drop(archive.into_inner().context("cannot give docker the image")?);
        ensure!(import.wait()?.success(), "docker does not take the image");
        Ok(Some(Self { path, errors, image, version }))
    }

    pub fn version(&self) -> &str {
        &self.version
    }

    /// A container without a network, as with the other runtimes.
    pub fn bundle(&self, id: &str, stamp: &Stamp) -> Result<Bundle> {
        let mut command = Command::new(&self.path);
        command.args(["run", "--rm", "--network", "none", "--name", id, "--volume"]);
        command.arg(format!("{}:{}", stamp.directory().display(), program::INSIDE));
        command.args([&self.image, program::PATH]);
        Bundle::new(command, self.errors.join(id))
    }

    /// Removes the image.
    pub fn clear(&self) {
        let mut command = Command::new(&self.path);
        let _ = command.args(["image", "rm", "--force", &self.image]).stdout(Stdio::null()).status();
    }
}
