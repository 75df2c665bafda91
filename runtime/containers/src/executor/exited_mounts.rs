//! Recreates the mounts of an exited container, mainly its volumes, so that its files can be read.

use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};
use oci_spec::runtime::Spec;
use rswarm_shim::protocol::{CONFIG_FILE, LAUNCH_FILE, LaunchOptions, OWNERS_DIR};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use crate::layer_tree;

/// Directories whose content comes from the kernel.
const KERNEL_PATHS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// A host file or directory that is bind-mounted in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindMount {
    /// The path on this machine.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
}

/// The bind mounts of a container, in mount order.
pub(super) fn read_bind_mounts(directory: &Path) -> io::Result<Vec<BindMount>> {
    let spec: Spec = serde_json::from_slice(&fs::read(directory.join(CONFIG_FILE))?)?;
    let mounts = spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() == Some("bind"));
    let bind_mounts = mounts.filter_map(|mount| {
        let source = mount.source().clone()?;
        Some(BindMount { source, target: mount.destination().clone() })
    });
    let is_user_mount = |bound: &BindMount| {
        !bound.source.starts_with(directory)
            && !KERNEL_PATHS.iter().any(|path| bound.target.starts_with(path))
    };
    Ok(bind_mounts.filter(is_user_mount).collect())
}

/// Whether a container is known to have only read-only mounts of `source` and of paths below it.
pub(super) fn is_mounted_read_only(directory: &Path, source: &Path) -> bool {
    let config = fs::read(directory.join(CONFIG_FILE)).unwrap_or_default();
    let Ok(spec) = serde_json::from_slice::<Spec>(&config) else { return false };
    let mounts = spec.mounts().iter().flatten();
    let mut mounts =
        mounts.filter(|it| it.source().as_ref().is_some_and(|it| it.starts_with(source))).peekable();
    mounts.peek().is_some() && mounts.all(|it| it.options().iter().flatten().any(|option| option == "ro"))
}

/// Opens the container's rootfs, including its bind mounts, as a detached mount that no other mount namespace can see.
/// Mounts whose source no longer exists are skipped.
pub(super) fn open_root_with_mounts(directory: &Path) -> io::Result<OwnedFd> {
    let LaunchOptions { upper, lower, subpaths, .. } =
        serde_json::from_slice(&fs::read(directory.join(LAUNCH_FILE))?)?;
    let options: &[_] = if directory.join(OWNERS_DIR).exists() { &[("metacopy", "on")] } else { &[] };
    let root =
        layer_tree::open_with_options(&[vec![upper], lower].concat(), &directory.join("shown"), options)?;
    let bound = read_bind_mounts(directory)?;
    if bound.is_empty() {
        return Ok(root);
    }
    // Stacking mounts requires a mount namespace. Use a temporary thread's, which is destroyed when the thread exits.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .spawn_scoped(scope, || assemble_mounts(&root, directory, &bound, &subpaths))?;
        thread.join().map_err(|_| io::Error::other("the thread that recreates the mounts panicked"))?
    })
}

fn assemble_mounts(
    root: &OwnedFd,
    path: &Path,
    bound: &[BindMount],
    subpaths: &BTreeMap<String, String>,
) -> io::Result<OwnedFd> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    let clone =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let onto = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    // Open the sources before the mount below covers the container's directory.
    let cwd = rustix::fs::CWD;
    let clone_source = |bound: &BindMount| {
        let Some(subpath) = bound.target.to_str().and_then(|target| subpaths.get(target)) else {
            return open_tree(cwd, &bound.source, clone);
        };
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let resolve_flags = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let source = rustix::fs::open(&bound.source, flags, Mode::empty())?;
        open_tree(
            openat2(source, subpath, flags, Mode::empty(), resolve_flags)?,
            "",
            clone | OpenTreeFlags::AT_EMPTY_PATH,
        )
    };
    let trees: Vec<_> = bound.iter().map(clone_source).collect();
    move_mount(root, "", cwd, path, onto)?;
    for (bound, tree) in bound.iter().zip(trees) {
        let resolve_flags = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let target =
            openat2(root, &bound.target, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve_flags);
        match (tree, target) {
            (Ok(tree), Ok(target)) => {
                move_mount(&tree, "", &target, "", onto | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH)?;
            }
            (Err(Errno::NOENT), _) | (_, Err(Errno::NOENT)) => {}
            (Err(error), _) | (_, Err(error)) => return Err(error.into()),
        }
    }
    Ok(open_tree(root, "", clone | OpenTreeFlags::AT_EMPTY_PATH)?)
}
