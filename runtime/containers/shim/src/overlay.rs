//! The container's rootfs: an overlay of the image layers and the writable layer.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use crate::bundle::{Bundle, Mount};
use crate::paths::create_dir_or_file;
use crate::sys::{
    self, FileSystem, RESOLVE_IN_ROOT, RESOLVE_NO_MAGICLINKS, Result, StartFailure, c_path, c_string, check,
    mount_legacy,
};

/// The directories and options of one overlay.
pub struct Layers<'a> {
    /// Topmost first.
    pub lower: &'a [PathBuf],
    pub upper: &'a Path,
    pub work: &'a Path,
    pub options: &'a [(&'a str, &'a str)],
}

pub fn mount(bundle: &Bundle, mount_point: &Path) -> Result<()> {
    let launch = &bundle.launch_options;
    if launch.lower.is_empty() {
        let path = bundle.directory.join(&bundle.spec.root.path);
        let tree = sys::open_tree(libc::AT_FDCWD, &path.to_string_lossy(), true)?;
        return sys::move_mount(&tree, &sys::open(mount_point, libc::O_PATH | libc::O_DIRECTORY)?);
    }
    let options = layer_options(bundle);
    mount_layers(
        &Layers { lower: &launch.lower, upper: &launch.upper, work: &launch.work, options },
        mount_point,
    )
}

/// The overlayfs options that keep the writable layer from referring to lower layers. Empty unless
/// `self_contained_layer` is set.
fn layer_options(bundle: &Bundle) -> &'static [(&'static str, &'static str)] {
    if bundle.launch_options.self_contained_layer {
        // `redirect_dir=off` can mean `follow`, which the kernel rejects together with `userxattr`.
        &[("metacopy", "off"), ("redirect_dir", "nofollow"), ("index", "off")]
    } else {
        &[]
    }
}

pub fn mount_layers(layers: &Layers<'_>, mount_point: &Path) -> Result<()> {
    let target = sys::open(mount_point, libc::O_PATH | libc::O_DIRECTORY)?;
    if !rswarm_shim::overlay_supports_lowerdir_append() {
        return mount_with_option_string(layers, mount_point);
    }
    let overlay = FileSystem::open("overlay")?;
    let set = |key: &str, path: &Path| {
        let rejected =
            |error| StartFailure::from_io(format_args!("overlay {key}={}", path.display()), &error);
        overlay.set(key, Some(path.as_os_str().as_encoded_bytes())).map_err(rejected)
    };
    layers.lower.iter().try_for_each(|layer| set("lowerdir+", layer))?;
    if sys::in_user_namespace() {
        overlay.set("userxattr", None).map_err(|error| StartFailure::from_io("overlay userxattr", &error))?;
    }
    // The writable layer need not survive a crash. Without this option, each unmount would sync the whole
    // underlying file system.
    overlay.set("volatile", None).map_err(|error| StartFailure::from_io("overlay volatile", &error))?;
    layers.options.iter().try_for_each(|(key, value)| set(key, Path::new(value)))?;
    set("upperdir", layers.upper)?;
    set("workdir", layers.work)?;
    sys::move_mount(&overlay.mount(0)?, &target)
}

/// Mounts the overlay with a single option string. That is limited to one page, so layers are passed as descriptors.
fn mount_with_option_string(layers: &Layers<'_>, mount_point: &Path) -> Result<()> {
    let directories = layers.lower.iter().map(PathBuf::as_path).chain([layers.upper, layers.work]);
    let opened: Vec<OwnedFd> =
        directories.map(|path| sys::open(path, libc::O_PATH | libc::O_DIRECTORY)).collect::<Result<_>>()?;
    let mut names: Vec<String> =
        opened.iter().map(|fd| format!("/proc/self/fd/{}", fd.as_raw_fd())).collect();
    let work = names.pop().unwrap_or_default();
    let upper = names.pop().unwrap_or_default();
    let userxattr = if sys::in_user_namespace() { ",userxattr" } else { "" };
    let mut data =
        format!("lowerdir={},upperdir={upper},workdir={work},volatile{userxattr}", names.join(":"));
    data.extend(layers.options.iter().map(|(key, value)| format!(",{key}={value}")));
    let data = c_string(data)?;
    let overlay = Some(c"overlay");
    mount_legacy(overlay, &c_path(mount_point)?, overlay, 0, Some(&data), "mount overlay")
}

/// Replaces symlinks with regular files at the mount targets of generated files, such as `/etc/resolv.conf`. In full
/// OS images, such symlinks point to files of a service that is not running, or into a directory hidden by a mount.
pub fn replace_symlinked_mount_targets(bundle: &Bundle, mount_point: &Path) -> Result<()> {
    let root = sys::open(mount_point, libc::O_PATH | libc::O_DIRECTORY)?;
    let is_ours = |mount: &&Mount| {
        mount.kind.as_deref() == Some("bind")
            && mount.source.as_ref().is_some_and(|source| source.starts_with(&bundle.directory))
    };
    for Mount { destination, .. } in bundle.spec.mounts.iter().filter(is_ours) {
        let (directory, name) = destination.rsplit_once('/').unwrap_or(("", destination));
        let failed = |error: io::Error| StartFailure::from_io(format_args!("replace {destination}"), &error);
        let resolve = RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS;
        let directory = if directory.is_empty() { "/" } else { directory };
        let Ok(parent) = sys::open_beneath(root.as_fd(), directory, libc::O_PATH, resolve) else { continue };
        let file = c_string(name)?;
        let mut first = 0_u8;
        // SAFETY: `file` is a C string that outlives the calls; the parent is an open directory; the buffer has
        // the given length. None of the calls follows a link at `file`.
        unsafe {
            let link = libc::readlinkat(parent.as_raw_fd(), file.as_ptr(), (&raw mut first).cast(), 1);
            if link < 0 {
                continue;
            }
            check(
                libc::unlinkat(parent.as_raw_fd(), file.as_ptr(), 0),
                format_args!("replace {destination}"),
            )?;
        }
        create_dir_or_file(&parent, name, false).map_err(failed)?;
    }
    Ok(())
}
