//! Writes changes to an empty directory.

use std::collections::HashMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::Path;

use anyhow::{Context as _, Result};
use rustix::fs::{AtFlags, CWD, Mode, Timestamps, XattrFlags, lsetxattr, mknodat, utimensat};
use rustix::io::Errno;

use super::{Changes, Data, Entry, Kind};
use crate::cache::{Cache, TempPath};

impl Changes<'_> {
    /// Writes the entries to a new temporary directory. Stops early if `check_canceled` returns an error.
    pub fn write(&self, cache: &Cache, check_canceled: &dyn Fn() -> Result<()>) -> Result<TempPath> {
        let size = |entry: &Entry| if let Kind::File { size, .. } = entry.kind { size } else { 0 };
        cache.check_space(self.entries().map(|(_, entry)| size(entry)).fold(0, u64::saturating_add))?;
        let root = cache.temp_directory()?;
        let mut first_links = HashMap::new();
        let failed = |path: &Path| format!("cannot write /{}", path.display());
        for (path, entry) in self.entries() {
            check_canceled()?;
            let first = match entry.kind {
                Kind::File { inode: Some(inode), .. } => *first_links.entry(inode).or_insert(path),
                _ => path,
            };
            let target = root.0.join(path);
            let created = if first == path {
                create(cache, &target, &entry.kind)
            } else {
                fs::hard_link(root.0.join(first), &target)
            };
            created.with_context(|| failed(path))?;
        }
        // Set the metadata in a second pass, because new files change their directory's mtime and inherit its default
        // ACL.
        for (path, entry) in self.entries().rev() {
            set_metadata(&root.0.join(path), entry).with_context(|| failed(path))?;
        }
        Ok(root)
    }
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
