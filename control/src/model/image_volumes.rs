//! Volumes that an image declares.

use super::local_name;
use std::collections::BTreeSet;
use std::path::Path;

/// The paths at which a container gets anonymous volumes because its image declares them. There are none at or below
/// the container's own mounts.
pub fn image_volume_paths<'a>(image: &'a [String], mounts: &[&str]) -> Vec<&'a str> {
    let is_covered = |path: &Path| {
        let mut kernel = ["/dev", "/proc", "/sys"].iter();
        kernel.any(|kernel_path| path.starts_with(kernel_path))
            || mounts.iter().any(|mount| path.starts_with(mount))
    };
    let is_usable = |path: &Path| {
        let has_parent_component = path.components().any(|part| part == std::path::Component::ParentDir);
        path.is_absolute() && path.parent().is_some() && !has_parent_component
    };
    let written = image.iter().map(|path| path.trim_end_matches('/'));
    let paths: BTreeSet<&Path> = written.map(Path::new).filter(|path| is_usable(path)).collect();
    paths.into_iter().filter(|path| !is_covered(path)).filter_map(Path::to_str).collect()
}

/// Whether the daemon generated this name for an anonymous volume.
pub fn is_generated_volume_name(name: &str) -> bool {
    let name = local_name(name);
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
