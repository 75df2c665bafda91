//! Merges an upload into a volume. The records are stored next to the volume's files, so they move with them:
//!
//! ```text
//! base      the manifest of the last merge
//! last      the upload that was merged last; absent during a merge
//! journal   the manifest of a merge that has begun to change files
//! staging/  the new files, which are on disk before the first is renamed into the volume
//! ```

use super::manifest::{Content, Entry, MANIFEST_BYTES_MAX, Manifest};
use super::plan::{Plan, at, content};
use super::store::Store;
use super::tree::{Tree, set_metadata};
use rswarm_control::model::{OnConflict, Upload};
use rswarm_system::paths::Paths;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

const BASE: &str = "base";
const LAST: &str = "last";
const JOURNAL: &str = "journal";
const STAGING: &str = "staging";

/// A directory that receives uploads.
pub struct Target {
    /// The files.
    pub data: PathBuf,
    /// The directory of the records, on the same file system.
    pub records: PathBuf,
    /// Whether the files were restored from an archive. The first upload then only sets the merge base.
    pub is_restored: bool,
}

#[derive(Serialize, Deserialize)]
struct Last {
    digest: String,
    sequence: u64,
    keeps: bool,
    replaces: bool,
}

fn conflicting_paths(plan: &Plan) -> Paths {
    let mut conflicts = Paths::default();
    plan.conflicts.iter().for_each(|path| conflicts.add(path));
    conflicts
}

impl Target {
    /// Whether this upload is the one that was merged last.
    pub fn has(&self, digest: &str) -> bool {
        self.last().is_some_and(|last| last.digest == digest)
    }

    fn last(&self) -> Option<Last> {
        serde_json::from_slice(&self.read(LAST).ok()??).ok()
    }

    /// The conflict policy for an upload. A rollback uses the policy of the merge that it undoes.
    pub fn policy(&self, upload: &Upload) -> OnConflict {
        match self.last().filter(|last| upload.sequence < last.sequence) {
            Some(Last { replaces: true, .. }) => OnConflict::Replace,
            Some(Last { keeps: true, .. }) => OnConflict::Keep,
            Some(_) => OnConflict::Reject,
            None => upload.on_conflict,
        }
    }

    /// The manifest of the last merge.
    pub fn merged_manifest(&self) -> io::Result<Option<Vec<u8>>> {
        self.read(BASE)
    }

    /// Whether any upload has been merged.
    pub fn has_base(&self) -> bool {
        self.records.join(BASE).exists()
    }

    /// The conflicts that a merge would have now, and the files that it would delete.
    pub fn preview(&self, upload: &Manifest) -> io::Result<[Paths; 2]> {
        let tree = Tree::open(&self.data)?;
        let base = self.base_for(&tree, upload)?;
        let (plan, mut deleted) = (Plan::new(&tree, &base, &upload.over(&base), false)?, Paths::default());
        let is_file = |path: &str| base.entries.get(path).is_some_and(|entry| !entry.is_directory());
        plan.removals.iter().filter(|(path, _)| is_file(path)).for_each(|(path, _)| deleted.add(path));
        Ok([conflicting_paths(&plan), deleted])
    }

    /// The files at or below a path that did not come from an upload.
    pub fn written(&self, path: &str) -> io::Result<Paths> {
        let (tree, mut found) = (Tree::open(&self.data)?, Paths::default());
        tree.written(&self.base(&tree)?, path, &mut |path| found.add(path))?;
        Ok(found)
    }

    /// Merges an upload that `store` has, and returns the conflicts. With [`OnConflict::Reject`], nothing changes if
    /// there are any. `snapshot` is called before a conflict is replaced. Only one merge may run at a time.
    pub fn merge(
        &self,
        store: &Store,
        spec: &Upload,
        snapshot: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Paths> {
        let tree = Tree::open(&self.data)?;
        let (upload, policy) = (store.manifest(&spec.digest)?, self.policy(spec));
        let base = self.base_for(&tree, &upload)?;
        let mut new = upload.over(&base);
        let plan = Plan::new(&tree, &base, &new, policy == OnConflict::Replace)?;
        new.untracked.extend(plan.adopted.iter().cloned());
        let conflicts = conflicting_paths(&plan);
        match policy {
            OnConflict::Reject if conflicts.count > 0 => return Ok(conflicts),
            OnConflict::Replace if conflicts.count > 0 => snapshot()?,
            _ => {}
        }
        let [keeps, replaces] = [OnConflict::Keep, OnConflict::Replace].map(|it| it == policy);
        let last = Last { digest: spec.digest.clone(), sequence: spec.sequence, keeps, replaces };
        let staging = self.records.join(STAGING);
        remove(&staging)?;
        fs::create_dir_all(&staging)?;
        let applied = self
            .apply(&tree, store, &plan, [&base, &new])
            .and_then(|()| self.write(LAST, &serde_json::to_vec(&last)?));
        remove(&staging)?;
        applied.map(|()| conflicts)
    }

    fn apply(&self, tree: &Tree, store: &Store, plan: &Plan, [base, new]: [&Manifest; 2]) -> io::Result<()> {
        let staged = |number: usize| self.records.join(STAGING).join(number.to_string());
        for (number, (path, entry)) in plan.writes.iter().enumerate() {
            stage(store, entry, &staged(number)).map_err(|error| at(path, &error))?;
        }
        remove(&self.records.join(LAST))?;
        if self.records.join(JOURNAL).exists() {
            self.write(BASE, &base.encode())?;
        }
        self.write(JOURNAL, &new.encode())?;
        tree.sync()?;
        for (path, entry) in &plan.updates {
            tree.update(path, entry).map_err(|error| at(path, &error))?;
        }
        for (path, with_contents) in plan.removals.iter().rev() {
            let removed = if *with_contents { tree.remove(path) } else { tree.remove_if_empty(path) };
            removed.map_err(|error| at(path, &error))?;
        }
        for (number, (path, _)) in plan.writes.iter().enumerate() {
            tree.place(&staged(number), path).map_err(|error| at(path, &error))?;
        }
        tree.sync()?;
        fs::rename(self.records.join(JOURNAL), self.records.join(BASE))
    }

    fn base_for(&self, tree: &Tree, upload: &Manifest) -> io::Result<Manifest> {
        if self.is_restored && !self.has_base() { Ok(upload.clone()) } else { self.base(tree) }
    }

    /// The merge base: the last upload, plus the changes that an interrupted merge has already applied.
    fn base(&self, tree: &Tree) -> io::Result<Manifest> {
        let manifest = |name| self.read(name)?.map(|bytes| parse(&bytes)).transpose();
        let mut base = manifest(BASE)?.unwrap_or_default();
        let Some(journal) = manifest(JOURNAL)? else { return Ok(base) };
        let paths: BTreeSet<String> = base.entries.keys().chain(journal.entries.keys()).cloned().collect();
        for path in paths.into_iter().filter(|path| !path.is_empty()) {
            let (before, wanted) = (base.entries.get(&path), journal.entries.get(&path));
            if content(before) == content(wanted) {
                continue;
            }
            let present = tree.find(&path, &[wanted])?;
            let is_removed_first =
                wanted.is_none() || [before, wanted].into_iter().flatten().any(Entry::is_directory);
            match (present, wanted) {
                (None, _) if is_removed_first => drop(base.entries.remove(&path)),
                (Some(present), Some(wanted)) if present.content == wanted.content => {
                    base.entries.insert(path, wanted.clone());
                }
                _ => {}
            }
        }
        Ok(base)
    }

    /// Reads a record without following symlinks, since it may have come from another node with the volume.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
        let file = match File::options().read(true).custom_flags(flags).open(self.records.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut bytes = Vec::new();
        file.take(2 * MANIFEST_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let staged = self.records.join(STAGING).join(name);
        let mut file = File::create_new(&staged)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(staged, self.records.join(name))?;
        File::open(&self.records)?.sync_all()
    }
}

/// Reads a record. Unlike an upload, the result of a partial merge need not be a complete tree.
fn parse(bytes: &[u8]) -> io::Result<Manifest> {
    let mut manifest: Manifest = serde_json::from_slice(bytes)?;
    let is_inside =
        |path: &str| path.is_empty() || path.split('/').all(|name| !matches!(name, "" | "." | ".."));
    manifest.entries.retain(|path, _| is_inside(path));
    Ok(manifest)
}

fn stage(store: &Store, entry: &Entry, path: &Path) -> io::Result<()> {
    match &entry.content {
        Content::Directory => fs::create_dir(path).and_then(|()| set_metadata(File::open(path)?, entry)),
        Content::File { digest, .. } => {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            io::copy(&mut store.blob(digest)?, &mut file)?;
            set_metadata(file, entry)
        }
        Content::Link { target } => {
            symlink(target, path)?;
            match lchown(path, Some(entry.owner.0), Some(entry.owner.1)) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
                changed => changed,
            }
        }
    }
}

/// Removes a file or a directory, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
