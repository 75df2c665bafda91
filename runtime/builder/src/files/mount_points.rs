//! Finds the files and directories that exist in a container's writable layer only as mount points.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rswarm_containers::executor::ContainerLayers;

use super::{DiskTree, Kind, Tree, resolve};

/// Returns the mount points that the shim created in `upper`, and their parent directories if those have no other
/// changes.
pub fn find(upper: &Path, layers: &ContainerLayers, tmp: &Path) -> Result<BTreeSet<PathBuf>> {
    let upper = DiskTree::open(upper)?;
    let mut mount_points = BTreeSet::new();
    if upper.names(Path::new(""))?.is_empty() {
        return Ok(mount_points);
    }
    let lower = DiskTree::mount(&layers.lower, tmp)?;
    let mut targets = BTreeSet::new();
    let get = |path: &Path| lower.get(path);
    for target in layers.mount_targets.iter().map(Path::new) {
        targets.extend(resolve(&get, target).ok());
        // The shim replaces a symlink such as /etc/resolv.conf instead of following it.
        if let (Some(parent), Some(name)) = (target.parent(), target.file_name()) {
            targets.extend(resolve(&get, parent).ok().map(|parent| parent.join(name)));
        }
    }
    let candidates: BTreeSet<&Path> = targets.iter().flat_map(|target| target.ancestors()).collect();
    for path in candidates.into_iter().rev().filter(|path| path.file_name().is_some()) {
        let (Some(entry), lower_entry) = (upper.get(path)?, lower.get(path)?) else { continue };
        let is_mount_point = match entry.kind {
            Kind::File { size: 0, .. } => {
                targets.contains(path)
                    && lower_entry.is_none_or(|lower_entry| matches!(lower_entry.kind, Kind::Symlink(_)))
            }
            Kind::Directory => {
                let is_unchanged = lower_entry.map_or(entry.owner.0 == 0, |lower_entry| {
                    lower_entry.is_directory()
                        && (lower_entry.mode, lower_entry.owner, lower_entry.xattrs)
                            == (entry.mode, entry.owner, entry.xattrs)
                });
                is_unchanged && upper.names(path)?.iter().all(|name| mount_points.contains(&path.join(name)))
            }
            _ => false,
        };
        if is_mount_point {
            mount_points.insert(path.to_owned());
        }
    }
    Ok(mount_points)
}
