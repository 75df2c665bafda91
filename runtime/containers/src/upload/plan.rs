//! The three-way comparison of the previous upload, the new upload and the files of a volume.
//!
//! A change in the project is applied to files that the container has not modified. Only contents can conflict: a mode
//! or owner set by the container is preserved, because many images `chown` their data at every start.

use super::manifest::{Content, Entry, Manifest, is_volatile, split};
use super::tree::Tree;
use std::collections::BTreeSet;
use std::io;

/// Files that identify a database directory. A database's files must stay consistent, so it is merged as a unit.
pub(super) const DATABASE_MARKERS: [&str; 4] = ["PG_VERSION", "ibdata1", "aria_log_control", "WiredTiger"];

/// Suffixes of SQLite journals. They can hold commits that the main file lacks, so they are merged with it as a unit.
pub(super) const SQLITE_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The steps of a merge, in the order in which they are applied.
#[derive(Debug, Default)]
pub(super) struct MergePlan {
    /// Files and directories whose mode or owner changes.
    pub(super) metadata_updates: Vec<(String, Entry)>,
    /// Paths to remove, in reverse order, and whether each removal is recursive.
    pub(super) removals: Vec<(String, bool)>,
    /// Entries to write. Directories come before their contents.
    pub(super) writes: Vec<(String, Entry)>,
    /// Files that are new in the upload but that the container had already created. A rollback must not delete them.
    pub(super) preexisting_files: Vec<String>,
    /// The paths that both the upload and the container have changed, in different ways.
    pub(super) conflicts: Vec<String>,
}

struct Planner<'a> {
    tree: &'a Tree,
    base: &'a Manifest,
    new: &'a Manifest,
    replaces_conflicts: bool,
    plan: MergePlan,
    /// The directories that the plan creates.
    created_dirs: BTreeSet<&'a str>,
    /// Conflicting SQLite files that the plan removes up front. Later comparisons treat them as absent.
    removed_files: BTreeSet<&'a str>,
    /// The conflicting paths that are left unchanged, including their subtrees.
    kept_conflicts: BTreeSet<&'a str>,
}

impl MergePlan {
    /// Plans a merge. With `replaces`, the new upload wins conflicts; otherwise conflicting files are left unchanged.
    pub(super) fn new(tree: &Tree, base: &Manifest, new: &Manifest, replaces: bool) -> io::Result<Self> {
        let (plan, created, cleared, kept) = Default::default();
        let mut planner = Planner {
            tree,
            base,
            new,
            replaces_conflicts: replaces,
            plan,
            created_dirs: created,
            removed_files: cleared,
            kept_conflicts: kept,
        };
        let paths: BTreeSet<&String> = base.entries.keys().chain(new.entries.keys()).collect();
        let databases =
            paths.iter().map(|path| split(path)).filter(|(_, name)| DATABASE_MARKERS.contains(name));
        for directory in databases.map(|(directory, _)| directory).collect::<BTreeSet<_>>() {
            planner.compare_database(directory).map_err(|error| error_with_path(directory, &error))?;
        }
        let changed = paths
            .iter()
            .filter(|path| entry_content(base.entries.get(**path)) != entry_content(new.entries.get(**path)));
        let main_file = |path: &&'_ String| {
            SQLITE_SUFFIXES.iter().find_map(|it| path.strip_suffix(it)).unwrap_or(path).to_owned()
        };
        for file in changed.map(main_file).collect::<BTreeSet<_>>() {
            planner.compare_sqlite(&file).map_err(|error| error_with_path(&file, &error))?;
        }
        for path in paths {
            planner.compare(path).map_err(|error| error_with_path(path, &error))?;
        }
        Ok(planner.plan)
    }
}

impl<'a> Planner<'a> {
    fn compare_database(&mut self, directory: &'a str) -> io::Result<()> {
        let contents =
            |manifest: &'a Manifest| manifest.subtree(directory).map(|(path, entry)| (path, &entry.content));
        if self.is_under_kept_conflict(directory)
            || self.is_cleared_by_plan(directory)
            || contents(self.base).eq(contents(self.new))
        {
            return Ok(());
        }
        if self.has_diverged(&[directory.to_owned()])?
            && self.resolve_conflict(directory, format!("the whole database in ./{directory}"))
        {
            let names = self.tree.list_names(directory)?.into_iter();
            let paths = names.map(|name| format!("{directory}/{name}").trim_start_matches('/').to_owned());
            self.plan.removals.extend(paths.map(|path| (path, true)));
            self.created_dirs.insert(directory);
        }
        Ok(())
    }

    fn compare_sqlite(&mut self, file: &str) -> io::Result<()> {
        let mut files: Vec<String> = SQLITE_SUFFIXES.iter().map(|suffix| format!("{file}{suffix}")).collect();
        let mut has_journal = false;
        for journal in &files {
            let is_listed = self.base.entries.contains_key(journal) || self.new.entries.contains_key(journal);
            // Treat a lookup error as "no journal", since adding the suffix can make the file name too long.
            has_journal |= is_listed || self.find(journal, &[]).is_ok_and(|found| found.is_some());
        }
        files.push(file.to_owned());
        if !has_journal
            || file.is_empty()
            || self.is_under_kept_conflict(file)
            || self.is_cleared_by_plan(file)
            || !self.has_diverged(&files)?
        {
            return Ok(());
        }
        self.report_conflict(file, file.to_owned());
        let base = self.base;
        let new = self.new;
        let listed = files
            .iter()
            .filter_map(|file| base.entries.get_key_value(file).or(new.entries.get_key_value(file)));
        let decided =
            if self.replaces_conflicts { &mut self.removed_files } else { &mut self.kept_conflicts };
        decided.extend(listed.map(|(path, _)| path.as_str()));
        self.plan
            .removals
            .extend(files.into_iter().filter(|_| self.replaces_conflicts).map(|path| (path, true)));
        Ok(())
    }

    /// Whether the files at these paths differ from both the previous upload and the new upload.
    fn has_diverged(&self, paths: &[String]) -> io::Result<bool> {
        for manifest in [self.base, self.new] {
            let mut has_difference = false;
            paths.iter().try_for_each(|path| {
                self.tree.visit_changed_files(manifest, path, &mut |_| has_difference = true)
            })?;
            if !has_difference {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn compare(&mut self, path: &'a str) -> io::Result<()> {
        let before = self.base.entries.get(path).filter(|_| !self.is_cleared_by_plan(path));
        let desired = self.new.entries.get(path);
        if before == desired || self.is_under_kept_conflict(path) || self.kept_conflicts.contains(path) {
            return Ok(());
        }
        let present = self.find(path, &[before, desired])?;
        let present = present.as_ref();
        if entry_content(present) == entry_content(desired) {
            let is_adopted = before.is_none() && desired.is_some_and(|desired| !desired.is_directory());
            self.plan.preexisting_files.extend(is_adopted.then(|| path.to_owned()));
            return present.zip(desired).map_or(Ok(()), |(present, desired)| {
                self.plan_metadata_update(path, before, present, desired)
            });
        }
        if entry_content(before) == entry_content(desired) {
            // The upload changes only the mode or owner, so update the metadata and keep the container's contents.
            let files =
                [before, present].iter().all(|it| matches!(entry_content(*it), Some(Content::File { .. })));
            let file_pair = present.zip(desired).filter(|_| files);
            return file_pair.map_or(Ok(()), |(present, desired)| {
                self.plan_metadata_update(path, before, present, desired)
            });
        }
        if desired.is_none() && before.is_some_and(Entry::is_directory) {
            self.plan.removals.push((path.to_owned(), false));
            return Ok(());
        }
        let mut is_changed = entry_content(present) != entry_content(before);
        if !is_changed && present.is_some_and(Entry::is_directory) {
            self.tree.visit_changed_files(self.base, path, &mut |_| is_changed = true)?;
        }
        if is_changed && !self.resolve_conflict(path, path.to_owned()) {
            return Ok(());
        }
        match desired {
            None => self.plan.removals.push((path.to_owned(), true)),
            Some(desired) if self.make_parents(path)? => {
                self.write(path, present, merge_metadata(before, present, desired))
            }
            Some(_) => {}
        }
        Ok(())
    }

    fn plan_metadata_update(
        &mut self,
        path: &str,
        before: Option<&Entry>,
        present: &Entry,
        desired: &Entry,
    ) -> io::Result<()> {
        // An empty directory absent from the merge base (a new volume's root, or a mount point) takes the upload's mode
        // and owner.
        let is_unused = before.is_none() && present.is_directory() && self.tree.list_names(path)?.is_empty();
        let entry = if is_unused { desired.clone() } else { merge_metadata(before, Some(present), desired) };
        let metadata_differs = (entry.mode, entry.owner) != (present.mode, present.owner);
        if metadata_differs
            && (before.is_some() || is_unused)
            && !matches!(entry.content, Content::Link { .. })
        {
            self.plan.metadata_updates.push((path.to_owned(), entry));
        }
        Ok(())
    }

    /// Plans to recreate any parent directories of `path` that the container has removed. Returns false if a file is in
    /// the way.
    fn make_parents(&mut self, path: &'a str) -> io::Result<bool> {
        for ancestor in ancestors(path).skip(1) {
            if self.created_dirs.contains(ancestor) {
                continue;
            }
            let present = self.find(ancestor, &[])?;
            match (&present, self.new.entries.get(ancestor)) {
                (Some(present), _) if present.is_directory() => {}
                (Some(_), _) if !self.resolve_conflict(ancestor, ancestor.to_owned()) => return Ok(false),
                (_, Some(wanted)) => self.write(ancestor, present.as_ref(), wanted.clone()),
                (_, None) => return Ok(false),
            }
        }
        Ok(true)
    }

    fn write(&mut self, path: &'a str, present: Option<&Entry>, entry: Entry) {
        // A rename can only replace a file with a file, so remove the old entry if either is a directory.
        if present.is_some_and(|present| present.is_directory() || entry.is_directory()) {
            self.plan.removals.push((path.to_owned(), true));
        }
        self.created_dirs.extend(entry.is_directory().then_some(path));
        self.plan.writes.push((path.to_owned(), entry));
    }

    fn resolve_conflict(&mut self, path: &'a str, name: String) -> bool {
        self.report_conflict(path, name);
        self.kept_conflicts.extend((!self.replaces_conflicts).then_some(path));
        self.replaces_conflicts
    }

    /// Both sides are expected to change a volatile file, so keeping the container's needs no decision.
    fn report_conflict(&mut self, path: &str, name: String) {
        if self.replaces_conflicts || !is_volatile(path) {
            self.plan.conflicts.push(name);
        }
    }

    fn is_under_kept_conflict(&self, path: &str) -> bool {
        ancestors(path).any(|ancestor| self.kept_conflicts.contains(ancestor))
    }

    /// Whether the plan removes this path up front, or creates or empties one of its parent directories.
    fn is_cleared_by_plan(&self, path: &str) -> bool {
        self.removed_files.contains(path)
            || ancestors(path).any(|ancestor| self.created_dirs.contains(ancestor))
    }

    fn find(&self, path: &str, expected: &[Option<&Entry>]) -> io::Result<Option<Entry>> {
        if self.is_cleared_by_plan(path) { Ok(None) } else { self.tree.find(path, expected) }
    }
}

/// Returns `desired`, but preserves any changes that the container made to the mode or owner.
fn merge_metadata(before: Option<&Entry>, present: Option<&Entry>, desired: &Entry) -> Entry {
    let is_alike =
        |entry: &Entry| std::mem::discriminant(&entry.content) == std::mem::discriminant(&desired.content);
    let Some((before, present)) = before.zip(present).filter(|(one, other)| is_alike(one) && is_alike(other))
    else {
        return desired.clone();
    };
    Entry {
        content: desired.content.clone(),
        mode: if present.mode == before.mode { desired.mode } else { present.mode },
        owner: if present.owner == before.owner { desired.owner } else { present.owner },
    }
}

pub(super) fn entry_content(entry: Option<&Entry>) -> Option<&Content> {
    entry.map(|entry| &entry.content)
}

/// The ancestors of a path, starting at the root.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    (!path.is_empty()).then_some("").into_iter().chain(path.match_indices('/').map(|(end, _)| &path[..end]))
}

/// Prefixes an error's message with the path at which it occurred.
pub(super) fn error_with_path(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("./{}: {error}", path.escape_debug()))
}
