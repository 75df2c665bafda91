//! Writes changes to an empty directory.

use std::collections::HashMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result, anyhow};
use rustix::fs::{AtFlags, CWD, Mode, Timestamps, XattrFlags, lsetxattr, mknodat, utimensat};
use rustix::io::Errno;

use super::{Changes, Data, Entry, Kind};
use crate::cache::{Cache, TempPath};

/// Files of this size and more are copied by several threads.
const LARGE_FILE_BYTES: u64 = 256 << 10;
const COPY_THREADS_MAX: usize = 4;

impl Changes<'_> {
    /// Writes the entries to a new temporary directory. Stops early if `check_canceled` returns an error.
    pub fn write(&self, cache: &Cache, check_canceled: &dyn Fn() -> Result<()>) -> Result<TempPath> {
        let size = |entry: &Entry| if let Kind::File { size, .. } = entry.kind { size } else { 0 };
        cache.check_space(self.entries().map(|(_, entry)| size(entry)).fold(0, u64::saturating_add))?;
        let root = cache.temp_directory()?;
        let mut first_links = HashMap::new();
        let mut large_files = Vec::new();
        for (path, entry) in self.entries() {
            check_canceled()?;
            let first = match entry.kind {
                Kind::File { inode: Some(inode), .. } => *first_links.entry(inode).or_insert(path),
                _ => path,
            };
            let target = root.0.join(path);
            let created = if first != path {
                fs::hard_link(root.0.join(first), &target)
            } else if let Some(source) = large_source(cache, &entry.kind) {
                large_files.push((source, path));
                File::create_new(target).map(drop)
            } else {
                create(cache, &target, &entry.kind)
            };
            created.with_context(|| failed(path))?;
        }
        fill_in_parallel(&root.0, &large_files, check_canceled)?;
        // Set the metadata in a second pass, because new files change their directory's mtime and inherit its default
        // ACL.
        for (path, entry) in self.entries().rev() {
            set_metadata(&root.0.join(path), entry).with_context(|| failed(path))?;
        }
        Ok(root)
    }
}

fn failed(path: &Path) -> String {
    format!("cannot write /{}", path.display())
}

/// Where the data of a large file comes from.
fn large_source(cache: &Cache, kind: &Kind) -> Option<PathBuf> {
    match kind {
        Kind::File { data: Data::Cached(hash), size: LARGE_FILE_BYTES.., .. } => Some(cache.file_path(hash)),
        Kind::File { data: Data::Disk(source), size: LARGE_FILE_BYTES.., .. } => Some(source.clone()),
        _ => None,
    }
}

/// Copies each source into an empty file below `root`. Only the calling thread checks for cancellation.
fn fill_in_parallel(
    root: &Path,
    files: &[(PathBuf, &Path)],
    check_canceled: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let next = AtomicUsize::new(0);
    let work = |check_canceled: &dyn Fn() -> Result<()>| {
        while let Some((source, path)) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
            let fill = || {
                io::copy(&mut File::open(source)?, &mut File::options().write(true).open(root.join(path))?)
            };
            let filled = check_canceled().and_then(|()| fill().with_context(|| failed(path)));
            filled.inspect_err(|_| next.store(files.len(), Ordering::Relaxed))?;
        }
        anyhow::Ok(())
    };
    let threads =
        std::thread::available_parallelism().map_or(1, usize::from).min(COPY_THREADS_MAX).min(files.len());
    std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, || work(&|| Ok(())));
        let helpers: Vec<_> = (1..threads).flat_map(spawn).collect();
        work(check_canceled)?;
        helpers
            .into_iter()
            .try_for_each(|helper| helper.join().map_err(|_| anyhow!("a copying thread panicked"))?)
    })
}

fn create(cache: &Cache, path: &Path, kind: &Kind) -> io::Result<()> {
    // Between files, `io::copy` uses `copy_file_range`, which makes a reflink where it can.
    let copy = |source: &Path| io::copy(&mut File::open(source)?, &mut File::create_new(path)?).map(drop);
    match kind {
        Kind::Directory => fs::create_dir(path),
        Kind::Symlink(target) => symlink(target, path),
        Kind::Special(kind, device) => Ok(mknodat(CWD, path, *kind, Mode::empty(), *device)?),
        Kind::File { data: Data::Inline(text), .. } => File::create_new(path)?.write_all(text.as_bytes()),
        Kind::File { data: Data::Cached(hash), .. } => copy(&cache.file_path(hash)),
        Kind::File { data: Data::Disk(source), .. } => copy(source),
    }
}

fn set_metadata(path: &Path, entry: &Entry) -> io::Result<()> {
    // Set the owner first, because changing it clears the setuid bit and file capabilities.
    lchown(path, Some(entry.owner.0), Some(entry.owner.1))?;
    if !matches!(entry.kind, Kind::Symlink(_)) {
        for (name, value) in &entry.xattrs {
            match lsetxattr(path, name, value, XattrFlags::empty()) {
                Err(Errno::OPNOTSUPP) => {}
                result => result?,
            }
        }
        fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    }
    if let Some(time) = entry.modified {
        utimensat(
            CWD,
            path,
            &Timestamps { last_access: time, last_modification: time },
            AtFlags::SYMLINK_NOFOLLOW,
        )?;
    }
    Ok(())
}
