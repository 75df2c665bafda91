//! Gives access to a container's writable layer, so that it can become an image layer.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use oci_spec::runtime::Spec;
use rswarm_shim::protocol::{CONFIG_FILE, LAUNCH_FILE, LaunchOptions};

use super::bundle::OVERLAY_DIRS;
use super::{Error, Executor, Result, State, io_error, run_blocking};

/// The directories that form a container's root file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerLayers {
    /// The writable layer.
    pub upper: PathBuf,
    /// The image's layers, topmost first, followed by the executor's base layer.
    pub lower: Vec<PathBuf>,
    /// The targets of all mounts. Those that the image lacks were created in the writable layer.
    pub mount_targets: Vec<String>,
}

impl Executor {
    /// Reads the layer directories of a container in any state. Performs blocking I/O.
    pub fn layers(&self, id: &str) -> Result<ContainerLayers> {
        read_layers(&self.entry(id)?.directory)
            .map_err(io_error(format!("cannot read the layers of container {id}")))
    }

    /// Moves the writable layer of an exited container to `to`, on the same file system. The layer is not synced, and
    /// the container must still be removed.
    pub async fn take_layer(&self, id: &str, to: &Path) -> Result<()> {
        let entry = self.entry(id)?;
        let _operation = entry.operation_lock.lock().await;
        if entry.state() == State::Created {
            return Err(Error::NotRunning(id.into()));
        }
        // The overlay is unmounted when the last process in its mount namespace exits. Only with an external runtime is
        // that the shim; otherwise, do not wait for the shim, which may still be syncing the exit record.
        entry.wait_for_exit().await;
        if entry.meta.runtime.is_some() {
            entry.wait_for_shim_exit().await?;
        }
        let failed = io_error(format!("cannot move the layer of container {id} to {}", to.display()));
        let upper = entry.directory.join(OVERLAY_DIRS[0]);
        let to = to.to_owned();
        run_blocking(move || fs::rename(upper, to)).await.map_err(failed)
    }
}

fn read_layers(directory: &Path) -> io::Result<ContainerLayers> {
    let LaunchOptions { upper, lower, .. } = serde_json::from_slice(&fs::read(directory.join(LAUNCH_FILE))?)?;
    let spec: Spec = serde_json::from_slice(&fs::read(directory.join(CONFIG_FILE))?)?;
    let mounts = spec.mounts().iter().flatten();
    let mount_targets = mounts.map(|mount| mount.destination().to_string_lossy().into_owned()).collect();
    Ok(ContainerLayers { upper, lower, mount_targets })
}
