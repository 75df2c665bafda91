//! Mounts several layers as one read-only tree, to read the files of an image or an exited container. The mount is
//! detached, so other processes do not see it.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rswarm_shim::{in_user_namespace, overlay_supports_lowerdir_append};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, open_tree,
};

use crate::files;

/// Mounts the layers, topmost first, and opens the root of the tree. An empty helper directory is created in `tmp`.
pub fn open(layers: &[PathBuf], tmp: &Path) -> io::Result<OwnedFd> {
    open_with_options(layers, tmp, &[])
}

/// Like [`open`], with further options of overlayfs.
pub(crate) fn open_with_options(layers: &[PathBuf], tmp: &Path, options: &Options) -> io::Result<OwnedFd> {
    const MOUNT_METHODS: [MountMethod; 2] = [mount_per_layer, mount_legacy];
    let first = usize::from(!overlay_supports_lowerdir_append());
    open_with_methods(layers, tmp, options, &MOUNT_METHODS[first..])
}

type Options = [(&'static str, &'static str)];

/// A method of mounting layers. The second argument is a directory that it can use as a mount point.
type MountMethod = fn(&[&Path], &Path, &Options) -> io::Result<OwnedFd>;

/// Opens the tree with the first method that works.
fn open_with_methods(
    layers: &[PathBuf],
    tmp: &Path,
    options: &Options,
    methods: &[MountMethod],
) -> io::Result<OwnedFd> {
    // Add an empty bottom layer: overlayfs needs at least two layers, and does not honor whiteouts in the lowest.
    let lowest = tmp.join("nothing");
    fs::create_dir_all(&lowest)?;
    let layers: Vec<&Path> = layers.iter().chain([&lowest]).map(PathBuf::as_path).collect();
    let mut tree = Err(io::ErrorKind::Unsupported.into());
    for method in methods {
        tree = method(&layers, &lowest, options);
        if tree.is_ok() {
            break;
        }
    }
    tree
}

/// Passes each layer as a separate `lowerdir+` option, which requires Linux 6.8.
fn mount_per_layer(layers: &[&Path], _: &Path, options: &Options) -> io::Result<OwnedFd> {
    let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for layer in layers {
        fsconfig_set_string(overlay.as_fd(), "lowerdir+", *layer)?;
    }
    if in_user_namespace() {
        fsconfig_set_flag(overlay.as_fd(), "userxattr")?;
    }
    for (key, value) in options {
        fsconfig_set_string(overlay.as_fd(), *key, *value)?;
    }
    fsconfig_create(overlay.as_fd())?;
    let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY
        | MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV;
    Ok(fsmount(overlay.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// Passes all layers in one option. `fsconfig` accepts only 255 bytes; `mount` accepts a page, but also attaches the
/// tree. So this runs in a thread's private mount namespace, where the mount cannot leak.
fn mount_legacy(layers: &[&Path], mount_point: &Path, options: &Options) -> io::Result<OwnedFd> {
    let attached = || -> io::Result<OwnedFd> {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none)?;
        // Refer to the layers by file descriptor, so that the mount options fit in one page. Open them after `unshare`,
        // because the kernel rejects layers that were opened in another mount namespace.
        let opened: Vec<OwnedFd> =
            layers.iter().map(|layer| files::open_directory(layer)).collect::<io::Result<_>>()?;
        let names: Vec<String> =
            opened.iter().map(|layer| format!("/proc/self/fd/{}", layer.as_raw_fd())).collect();
        let marks = if in_user_namespace() { ",userxattr" } else { "" };
        let mut data = format!("lowerdir={}{marks}", names.join(":"));
        data.extend(options.iter().map(|(key, value)| format!(",{key}={value}")));
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("overlay"), mount_point, Some("overlay"), flags, Some(data.as_str()))?;
        let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        Ok(open_tree(rustix::fs::CWD, mount_point, clone)?)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("layer-tree".into()).spawn_scoped(scope, attached)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that mounts the layers panicked")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{FileType, Mode, OFlags, mknodat, openat};
    use std::io::Read as _;

    fn read(tree: &OwnedFd, path: &str) -> Option<String> {
        let file = openat(tree, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let mut text = String::new();
        fs::File::from(file).read_to_string(&mut text).unwrap();
        Some(text)
    }

    #[test]
    fn old_and_new_kernels_show_the_same_files_of_many_layers() {
        if !rustix::process::geteuid().is_root() {
            rswarm_testing::skip!("an overlay needs root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        // As many layers as Docker allows, with paths as long as those of the image store.
        let layers: Vec<PathBuf> =
            (0..127).map(|number| directory.path().join(format!("{number:0>64}")).join("fs")).collect();
        for (number, layer) in layers.iter().enumerate() {
            fs::create_dir_all(layer.join("srv")).unwrap();
            fs::write(layer.join("srv/all"), number.to_string()).unwrap();
            fs::write(layer.join(format!("srv/{number}")), "").unwrap();
        }
        mknodat(rustix::fs::CWD, layers[3].join("srv/5"), FileType::CharacterDevice, Mode::empty(), 0)
            .unwrap();
        let tmp = directory.path().join("tmp");
        for method in [mount_per_layer as MountMethod, mount_legacy] {
            let tree = open_with_methods(&layers, &tmp, &[], &[method]).unwrap();
            assert_eq!(read(&tree, "srv/all").as_deref(), Some("0"), "the topmost layer wins");
            assert_eq!(read(&tree, "srv/126").as_deref(), Some(""));
            assert_eq!(read(&tree, "srv/5"), None, "a layer above has removed it");
            let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
            assert!(!mounts.contains(tmp.to_str().unwrap()), "it is attached nowhere: {mounts}");
        }
    }

    #[test]
    fn a_kernel_without_lowerdir_append_uses_the_fallback() {
        if !rustix::process::geteuid().is_root() {
            rswarm_testing::skip!("an overlay needs root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let layer = directory.path().join("layer");
        fs::create_dir(&layer).unwrap();
        fs::write(layer.join("file"), "text").unwrap();
        let rejects: MountMethod = |_, _, _| Err(io::Error::from_raw_os_error(nix::libc::EINVAL));
        let tmp = directory.path().join("tmp");
        let tree = open_with_methods(&[layer], &tmp, &[], &[rejects, mount_legacy]).unwrap();
        assert_eq!(read(&tree, "file").as_deref(), Some("text"));
    }
}
