//! Measures a directory tree, and finds processes that write to it.

use std::collections::{HashMap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The maximum directory depth that is visited.
const DEPTH_MAX: usize = 400;

/// The disk usage and latest modification time of a directory tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The disk space that the tree uses, in bytes.
    pub bytes: u64,
    /// The latest modification of a file, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
}

/// Measures a tree. Files that disappear meanwhile are left out.
pub fn measure_tree(root: &Path) -> io::Result<Usage> {
    let mut usage = Usage::default();
    let mut linked = HashSet::new();
    walk(root, 0, &mut |_, metadata| {
        if metadata.is_dir() || metadata.nlink() == 1 || linked.insert(metadata.ino()) {
            usage.bytes = usage.bytes.saturating_add(metadata.blocks().saturating_mul(512));
        }
        let modified_ms = u64::try_from(metadata.mtime()).unwrap_or(0).saturating_mul(1000);
        usage.modified_ms = usage.modified_ms.max(modified_ms);
    })?;
    Ok(usage)
}

/// Finds a file under `root` that a process has open for writing, and returns its path and that process's PID.
pub fn find_file_open_for_writing(root: &Path) -> io::Result<Option<(PathBuf, u32)>> {
    let mut written = HashMap::new();
    for process in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        for descriptor in fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            // The mode of the `/proc/PID/fd` link shows whether the file is open for writing. Read the inode number
            // from `fdinfo`, because `stat` would block on a hung file system.
            if descriptor.metadata().is_ok_and(|link| link.mode() & 0o200 != 0) {
                let info = fs::read_to_string(process.path().join("fdinfo").join(descriptor.file_name()));
                let inode = info.ok().and_then(|info| {
                    info.lines().find_map(|it| it.strip_prefix("ino:")?.trim().parse::<u64>().ok())
                });
                if let Some(inode) = inode {
                    written.entry(inode).or_insert_with(Vec::new).push((pid, descriptor.path()));
                }
            }
        }
    }
    let mut found = None;
    walk(root, 0, &mut |path, metadata| {
        let is_same =
            |(_, link): &&(u32, PathBuf)| fs::metadata(link).is_ok_and(|open| open.dev() == metadata.dev());
        let writer = written
            .get(&metadata.ino())
            .filter(|_| metadata.is_file())
            .and_then(|writers| writers.iter().find(is_same));
        found = found.take().or_else(|| Some((path.to_owned(), writer?.0)));
    })?;
    Ok(found)
}

fn walk(directory: &Path, depth: usize, visit: &mut dyn FnMut(&Path, &Metadata)) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(_) if depth > 0 => return Ok(()),
        entries => entries?,
    };
    for entry in entries.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        visit(&entry.path(), &metadata);
        if metadata.is_dir() && depth < DEPTH_MAX {
            walk(&entry.path(), depth + 1, visit)?;
        }
    }
    Ok(())
}
