//! A task's access to user-supplied paths and file servers. A hung file system delays only that task, and is named
//! in its status.

use anyhow::{Context as _, Result};
use rswarm_containers::host_path;
use rswarm_containers::volume::VolumeStore;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// A callback that receives a task's wait reason, or an empty string when the wait is over.
pub type ProgressCallback<'a> = &'a (dyn Fn(String) + Sync);

/// Waits until the file systems of these paths respond. A missing path is reported where it is used.
pub async fn await_paths(paths: Vec<PathBuf>, progress: ProgressCallback<'_>) {
    for path in paths {
        let _ = watch(&path.to_string_lossy(), host_path::probe(&path), progress).await;
    }
}

/// Creates a directory for a bind mount, unless the path already exists.
pub async fn create(path: String) -> Result<()> {
    let missing = path.clone();
    let create = move || if std::fs::exists(&missing)? { Ok(()) } else { std::fs::create_dir_all(&missing) };
    host_path::run(&path, create).await.flatten().with_context(|| format!("cannot create {path}"))
}

async fn watch<T>(path: &str, access: impl Future<Output = T>, progress: ProgressCallback<'_>) -> T {
    let mut has_stalled = false;
    let on_stall = || {
        has_stalled = true;
        tracing::warn!(path, "file system is not responding");
        progress(format!("{path}, whose file system does not respond"));
    };
    let result = host_path::watch(path, access, on_stall).await;
    if has_stalled {
        progress(String::new());
    }
    result
}

/// A container's volumes on other file systems, which are unmounted when this is dropped.
pub struct MountedVolumes {
    volumes: Arc<VolumeStore>,
    /// The container's ID; `None` once the volumes are unmounted.
    container: Option<String>,
}

impl MountedVolumes {
    /// Mounts the named volumes that are on other file systems, and skips the rest.
    pub async fn mount(
        volumes: &Arc<VolumeStore>,
        container: &str,
        names: BTreeSet<String>,
        progress: ProgressCallback<'_>,
    ) -> Result<Option<Arc<Self>>> {
        let store = volumes.clone();
        let found = rswarm_base::background::spawn_blocking(move || {
            names.iter().map(|name| store.get(name)).collect::<Result<Vec<_>, _>>()
        });
        let mut mounted = None;
        for volume in found.await.context("the volume store panicked")?? {
            let Some(files) = volume.spec.file_system().map_err(anyhow::Error::msg)? else { continue };
            if files.is_directory() {
                await_paths(vec![files.device.into()], progress).await;
            }
            let new = || Arc::new(Self { volumes: volumes.clone(), container: Some(container.into()) });
            // The thread holds its own reference, so a mount that completes after the task's removal is unmounted.
            let this = mounted.get_or_insert_with(new).clone();
            let container = container.to_owned();
            let name = volume.name.clone();
            let mount = move || this.volumes.mount(&container, &[name].into());
            let description = format!("volume {} ({})", volume.name, files.device);
            let server = files.server().unwrap_or(files.device);
            watch(&description, host_path::run(server, mount), progress).await??;
        }
        Ok(mounted)
    }
}

impl Drop for MountedVolumes {
    fn drop(&mut self) {
        let Some(container) = self.container.take() else { return };
        let volumes = self.volumes.clone();
        let unmount = move || volumes.unmount(&container);
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(unmount)),
            Err(_) => unmount(),
        }
    }
}

/// Unmounts the volumes now, so that the same container's volumes can be mounted again afterwards.
pub async fn unmount(mounted: Option<Arc<MountedVolumes>>) {
    if let Some(mut mounted) = mounted.and_then(Arc::into_inner) {
        let volumes = mounted.volumes.clone();
        let container = mounted.container.take();
        let _ =
            rswarm_base::background::spawn_blocking(move || container.map(|id| volumes.unmount(&id))).await;
    }
}
