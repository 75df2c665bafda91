//! Merges an upload into a volume. The records are stored next to the volume's files, so they move with them:
//!
//! ```text
//! base      the manifest of the last merge
//! last      the upload that was merged last; absent during a merge
//! journal   the manifest of a merge that has begun to change files
//! staging/  the new files, all synced to disk before any is renamed into the volume
//! ```

use super::manifest::{Content, Entry, MANIFEST_BYTES_MAX, Manifest};
use super::new_files;
use super::plan::{MergePlan, entry_content, error_with_path};
use super::store::Store;
use super::tree::{Tree, set_metadata};
use rswarm_control::model::{OnConflict, Upload};
use rswarm_system::paths::PathSample;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

const BASE_FILE: &str = "base";
const LAST_MERGE_FILE: &str = "last";
const JOURNAL_FILE: &str = "journal";
const STAGING_DIR: &str = "staging";
/// The name of the file in a volume backup that holds the merge base (the manifest of the last merged upload).
const BACKUP_BASE_FILE: &str = ".rswarm-merge-base";

/// A volume directory into which uploaded bind mount files are merged.
pub struct MergeTarget {
    /// The directory that holds the volume's files.
    pub data: PathBuf,
    /// The directory for the merge state (base, journal and staged files). It must be on the same file system as
    /// `data`.
    pub records_dir: PathBuf,
    /// Whether the files were restored from an archive. The first upload then only sets the merge base.
    pub is_restored: bool,
}

#[derive(Serialize, Deserialize)]
struct LastMerge {
    digest: String,
    sequence: u64,
    keeps: bool,
    replaces: bool,
}

fn conflicting_paths(plan: &MergePlan) -> PathSample {
    let mut conflicts = PathSample::default();
    plan.conflicts.iter().for_each(|path| conflicts.add(path));
    conflicts
}

impl MergeTarget {
    /// Whether this upload is the one that was merged last.
    pub fn is_last_merged(&self, digest: &str) -> bool {
        self.read_last_merge().is_some_and(|last| last.digest == digest)
    }

    fn read_last_merge(&self) -> Option<LastMerge> {
        serde_json::from_slice(&self.read(LAST_MERGE_FILE).ok()??).ok()
    }

    /// The conflict policy for an upload. A rollback never fails: it keeps the volume's files, unless the merge that it
    /// undoes has replaced them.
    pub fn conflict_policy(&self, upload: &Upload) -> OnConflict {
        match self.read_last_merge().filter(|last| upload.sequence < last.sequence) {
            Some(LastMerge { replaces: true, .. }) => OnConflict::Replace,
            Some(_) => OnConflict::Keep,
            None => upload.on_conflict,
        }
    }

    /// The manifest of the last merge.
    pub fn merged_manifest(&self) -> io::Result<Option<Vec<u8>>> {
        self.read(BASE_FILE)
    }

    /// The digest and number of the upload that was merged last.
    pub fn merged_upload(&self) -> Option<(String, u64)> {
        self.read_last_merge().filter(|last| !last.digest.is_empty()).map(|last| (last.digest, last.sequence))
    }

    /// The files that containers have created during the last `period`, as far as a short search finds them.
    pub fn new_files(&self, period: Duration) -> io::Result<PathSample> {
        if period.is_zero() {
            return Ok(PathSample::default());
        }
        let tree = Tree::open(&self.data)?;
        new_files::find(&tree, &self.merge_base(&tree)?, period)
    }

    /// Whether any upload has been merged.
    pub fn has_base(&self) -> bool {
        self.records_dir.join(BASE_FILE).exists()
    }

    /// Adds the merge base, if there is one, to a private copy of the volume's files.
    pub(crate) fn export_base(&self, copy: &Path) -> io::Result<()> {
        if !self.has_base() {
            return Ok(());
        }
        let base = self.merge_base(&Tree::open(&self.data)?)?;
        let path = copy.join(BACKUP_BASE_FILE);
        let modified = copy.metadata()?.modified()?;
        remove(&path)?;
        File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(&base.encode())?;
        File::open(copy)?.set_modified(modified)
    }

    /// After a restore, moves the backup's merge base from the volume's files into `records_dir`. The next merge keeps
    /// conflicting files.
    pub(crate) fn import_base(&self) -> io::Result<()> {
        let path = self.data.join(BACKUP_BASE_FILE);
        if !path.symlink_metadata().is_ok_and(|it| it.is_file()) {
            return Ok(());
        }
        // If the file is not a valid manifest, a container wrote it, so leave it alone.
        let Some(Ok(base)) = read_record(&path)?.map(|bytes| parse_stored_manifest(&bytes)) else {
            return Ok(());
        };
        fs::create_dir_all(self.records_dir.join(STAGING_DIR))?;
        self.write(BASE_FILE, &base.encode())?;
        // With the maximum sequence number, the next upload counts as a rollback and inherits the policy of keeping
        // conflicting files.
        let last = LastMerge { digest: String::new(), sequence: u64::MAX, keeps: true, replaces: false };
        self.write(LAST_MERGE_FILE, &serde_json::to_vec(&last)?)?;
        let root = File::open(&self.data)?;
        let modified = self.data.metadata()?.modified()?;
        fs::remove_file(path)?;
        root.set_modified(modified)?;
        root.sync_all()
    }

    /// The conflicts that a merge would have now, and the files that it would delete.
    pub fn preview_merge(&self, upload: &Manifest) -> io::Result<[PathSample; 2]> {
        let tree = Tree::open(&self.data)?;
        let base = self.merge_base_for(&tree, upload)?;
        let plan = MergePlan::new(&tree, &base, &upload.merge_over(&base), false)?;
        let mut deleted = PathSample::default();
        let is_file = |path: &str| base.entries.get(path).is_some_and(|entry| !entry.is_directory());
        plan.removals.iter().filter(|(path, _)| is_file(path)).for_each(|(path, _)| deleted.add(path));
        Ok([conflicting_paths(&plan), deleted])
    }

    /// The files at or below a path that did not come from an upload.
    pub fn locally_written_files(&self, path: &str) -> io::Result<PathSample> {
        let tree = Tree::open(&self.data)?;
        let mut written = PathSample::default();
        tree.visit_changed_files(&self.merge_base(&tree)?, path, &mut |path| written.add(path))?;
        Ok(written)
    }

    /// Merges an upload from `store`, and returns the conflicts. With [`OnConflict::Reject`], any conflict leaves the
    /// volume unchanged. `snapshot` is called before a conflicting file is overwritten. Run only one merge at a time.
    pub fn merge(
        &self,
        store: &Store,
        spec: &Upload,
        snapshot: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<PathSample> {
        let tree = Tree::open(&self.data)?;
        let upload = store.manifest(&spec.digest)?;
        let policy = self.conflict_policy(spec);
        let base = self.merge_base_for(&tree, &upload)?;
        let mut new = upload.merge_over(&base);
        let plan = MergePlan::new(&tree, &base, &new, policy == OnConflict::Replace)?;
        new.untracked.extend(plan.preexisting_files.iter().cloned());
        let conflicts = conflicting_paths(&plan);
        match policy {
            OnConflict::Reject if conflicts.count > 0 => return Ok(conflicts),
            OnConflict::Replace if conflicts.count > 0 => snapshot()?,
            _ => {}
        }
        let [keeps, replaces] = [OnConflict::Keep, OnConflict::Replace].map(|it| it == policy);
        let last = LastMerge { digest: spec.digest.clone(), sequence: spec.sequence, keeps, replaces };
        let staging = self.records_dir.join(STAGING_DIR);
        remove(&staging)?;
        fs::create_dir_all(&staging)?;
        let applied = self
            .apply(&tree, store, spec, &plan, [&base, &new])
            .and_then(|()| self.write(LAST_MERGE_FILE, &serde_json::to_vec(&last)?));
        remove(&staging)?;
        applied.map(|()| conflicts)
    }

    fn apply(
        &self,
        tree: &Tree,
        store: &Store,
        spec: &Upload,
        plan: &MergePlan,
        [base, new]: [&Manifest; 2],
    ) -> io::Result<()> {
        let staged = |number: usize| self.records_dir.join(STAGING_DIR).join(number.to_string());
        for (number, (path, entry)) in plan.writes.iter().enumerate() {
            stage_entry(store, entry, &staged(number)).map_err(|error| error_with_path(path, &error))?;
        }
        remove(&self.records_dir.join(LAST_MERGE_FILE))?;
        if self.records_dir.join(JOURNAL_FILE).exists() {
            self.write(BASE_FILE, &base.encode())?;
        }
        self.write(JOURNAL_FILE, &new.encode())?;
        tree.sync()?;
        for (path, entry) in &plan.metadata_updates {
            tree.update(path, entry).map_err(|error| error_with_path(path, &error))?;
        }
        for (path, with_contents) in plan.removals.iter().rev() {
            let removed = if *with_contents { tree.remove(path) } else { tree.remove_if_empty(path) };
            removed.map_err(|error| error_with_path(path, &error))?;
        }
        for (number, (path, entry)) in plan.writes.iter().enumerate() {
            let is_mounted_file = spec.is_file
                && path == Upload::SINGLE_FILE_NAME
                && matches!(entry.content, Content::File { .. });
            let written = if is_mounted_file {
                tree.overwrite(&staged(number), path, entry)
            } else {
                tree.move_into_place(&staged(number), path)
            };
            written.map_err(|error| error_with_path(path, &error))?;
        }
        tree.sync()?;
        fs::rename(self.records_dir.join(JOURNAL_FILE), self.records_dir.join(BASE_FILE))
    }

    fn merge_base_for(&self, tree: &Tree, upload: &Manifest) -> io::Result<Manifest> {
        if self.is_restored && !self.has_base() { Ok(upload.clone()) } else { self.merge_base(tree) }
    }

    /// The merge base: the last upload, plus the changes that an interrupted merge has already applied.
    fn merge_base(&self, tree: &Tree) -> io::Result<Manifest> {
        let manifest = |name| self.read(name)?.map(|bytes| parse_stored_manifest(&bytes)).transpose();
        let mut base = manifest(BASE_FILE)?.unwrap_or_default();
        let Some(journal) = manifest(JOURNAL_FILE)? else { return Ok(base) };
        let paths: BTreeSet<String> = base.entries.keys().chain(journal.entries.keys()).cloned().collect();
        for path in paths.into_iter().filter(|path| !path.is_empty()) {
            let before = base.entries.get(&path);
            let desired = journal.entries.get(&path);
            if entry_content(before) == entry_content(desired) {
                continue;
            }
            let present = tree.find(&path, &[desired])?;
            let is_removed_first =
                desired.is_none() || [before, desired].into_iter().flatten().any(Entry::is_directory);
            match (present, desired) {
                (None, _) if is_removed_first => drop(base.entries.remove(&path)),
                (Some(present), Some(desired)) if present.content == desired.content => {
                    base.entries.insert(path, desired.clone());
                }
                _ => {}
            }
        }
        Ok(base)
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        read_record(&self.records_dir.join(name))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let staged = self.records_dir.join(STAGING_DIR).join(name);
        let mut file = File::create_new(&staged)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(staged, self.records_dir.join(name))?;
        File::open(&self.records_dir)?.sync_all()
    }
}

/// Reads a merge state file without following symlinks, since it may have come from another node with the volume.
fn read_record(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file = match File::options().read(true).custom_flags(flags).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    file.take(2 * MANIFEST_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Parses a stored merge base or journal, dropping unsafe paths. Unlike an upload's manifest, it need not be a complete
/// tree, because a merge can be partial.
fn parse_stored_manifest(bytes: &[u8]) -> io::Result<Manifest> {
    let mut manifest: Manifest = serde_json::from_slice(bytes)?;
    let is_inside =
        |path: &str| path.is_empty() || path.split('/').all(|name| !matches!(name, "" | "." | ".."));
    manifest.entries.retain(|path, _| is_inside(path));
    Ok(manifest)
}

fn stage_entry(store: &Store, entry: &Entry, path: &Path) -> io::Result<()> {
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
