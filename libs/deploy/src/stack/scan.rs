//! Lists the local files of a relative bind mount.

use anyhow::{Context as _, Result, anyhow, bail};
use ignore::{DirEntry, WalkBuilder};
use rswarm_control::model::Upload;
use rswarm_system::manifest::{
    BYTES_MAX, Content, Entry, FILES_MAX, Manifest, hash, is_placeholder, is_volatile,
};
use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The name of the files that exclude paths from uploads, in `.gitignore` syntax.
const IGNORE_FILE: &str = ".rswarmignore";
/// The manifest entry for a directory that is created in the cluster but has no local counterpart.
const VIRTUAL_DIRECTORY: Entry = Entry { content: Content::Directory, mode: 0o755, owner: (0, 0) };

/// The most that a search for edits reads, since a command waits for it.
const COMPARED_BYTES_MAX: u64 = 64 << 20;

/// The files found under one mounted path.
#[derive(Default)]
pub(super) struct ScanResult {
    pub(super) manifest: Manifest,
    /// A local file for each digest.
    pub(super) files_by_digest: BTreeMap<String, PathBuf>,
    /// Pipes, sockets and devices, which are skipped.
    pub(super) special_files: Vec<String>,
}

/// The error for a path that exceeds the upload limits.
#[derive(Debug, thiserror::Error)]
#[error("the upload exceeds the limit of {} GiB or {FILES_MAX} files", BYTES_MAX >> 30)]
pub(super) struct UploadTooLarge;

impl ScanResult {
    /// Reads a file or a directory, skipping the `mount_points` of other volumes. `report` receives the number of
    /// processed files and the total.
    pub(super) fn read(
        root: &Path,
        mount_points: &BTreeMap<String, bool>,
        mut report: impl FnMut(usize, usize),
    ) -> Result<Self> {
        let mut scanned = Self::default();
        let mut listing = Vec::new();
        let mut bytes = 0_u64;
        scanned.manifest.entries.insert(String::new(), VIRTUAL_DIRECTORY);
        let root = match root.canonicalize() {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            root => Some(root?),
        };
        // Collect all file sizes before reading any contents.
        for entry in root.iter().flat_map(|root| walk_files(root, mount_points)) {
            let (path, name, metadata) = entry?;
            bytes = bytes.saturating_add(if metadata.is_file() { metadata.len() } else { 0 });
            if bytes > BYTES_MAX || listing.len() > FILES_MAX {
                return Err(UploadTooLarge.into());
            }
            listing.push((path, name, metadata));
        }
        for (index, (path, name, metadata)) in listing.iter().enumerate() {
            report(index, listing.len());
            scanned.add(path, name, metadata).with_context(|| format!("cannot read {}", path.display()))?;
        }
        scanned.manifest.drop_placeholders();
        scanned.add_mount_points(mount_points)?;
        Ok(scanned)
    }

    fn add(&mut self, path: &Path, name: &str, metadata: &Metadata) -> Result<()> {
        let content = if metadata.is_dir() {
            Content::Directory
        } else if metadata.is_symlink() {
            Content::Link { target: path_to_str(&fs::read_link(path)?)?.to_owned() }
        } else if metadata.is_file() {
            hash(File::open(path)?)?
        } else {
            self.special_files.push(name.to_owned());
            return Ok(());
        };
        if let Content::File { digest, .. } = &content {
            self.files_by_digest.insert(digest.clone(), path.to_owned());
        }
        let name = if name.is_empty() && metadata.is_file() { Upload::SINGLE_FILE_NAME } else { name };
        let entry =
            Entry { content, mode: metadata.mode() & 0o7777, owner: (metadata.uid(), metadata.gid()) };
        self.manifest.entries.insert(name.to_owned(), entry);
        Ok(())
    }

    /// Records the outermost paths that Git ignores.
    pub(super) fn mark_untracked(&mut self, root: &Path) {
        let Some(root) = root.canonicalize().ok().filter(|root| root.is_dir()) else { return };
        let uploaded: HashSet<PathBuf> = self.manifest.entries.keys().map(|path| root.join(path)).collect();
        let mut builder = WalkBuilder::new(&root);
        builder
            .standard_filters(false)
            .parents(true)
            .git_ignore(true)
            .git_exclude(true)
            .git_global(true)
            .require_git(false);
        let tracked = builder.filter_entry(move |entry| uploaded.contains(entry.path())).build();
        let tracked: HashSet<PathBuf> = tracked.flatten().map(DirEntry::into_path).collect();
        let is_outermost = |path: PathBuf| {
            !tracked.contains(&path)
                && path.symlink_metadata().is_ok()
                && path.parent().is_some_and(|it| tracked.contains(it))
        };
        self.manifest.untracked =
            self.manifest.entries.keys().filter(|path| is_outermost(root.join(path))).cloned().collect();
    }

    /// Adds placeholders for paths hidden by other mounts, if the manifest lacks them. Such a path may exist in `root`
    /// as an ignored file.
    pub(super) fn add_hidden_paths(&mut self, root: &Path, covered: &BTreeMap<String, bool>) {
        for (path, is_file) in covered.iter().filter(|_| !root.is_file()) {
            if !self.manifest.entries.contains_key(path) {
                // Ignore the error, which occurs for paths below a symlink. The container runtime then finds the mount
                // point or reports the problem.
                let _ =
                    self.add_mount_points(&[(path.clone(), *is_file || root.join(path).is_file())].into());
            }
        }
    }

    /// Adds an empty file or directory for each mount point, since none can be created in a read-only mount.
    fn add_mount_points(&mut self, mount_points: &BTreeMap<String, bool>) -> Result<()> {
        for (path, is_file) in mount_points {
            let parents = || path.match_indices('/').map(|(end, _)| &path[..end]);
            if parents().any(|parent| mount_points.contains_key(parent)) {
                continue;
            }
            for parent in parents() {
                if self.manifest.entries.entry(parent.to_owned()).or_insert(VIRTUAL_DIRECTORY).content
                    != Content::Directory
                {
                    bail!(
                        "{path} is also mounted, but {parent} is not a directory; mount the link's target instead"
                    );
                }
            }
            let content = if *is_file { hash(&[][..])? } else { Content::Directory };
            self.manifest.entries.insert(path.clone(), Entry { content, ..VIRTUAL_DIRECTORY });
        }
        Ok(())
    }
}

/// Whether an existing path, or one of its parent directories, matches the project's ignore patterns.
pub(super) fn is_ignored(project: &Path, path: &str) -> bool {
    let (Ok(project), Some(path)) = (project.canonicalize(), path.strip_prefix("./")) else { return false };
    let full = project.join(path);
    let mut builder = WalkBuilder::new(&project);
    builder.standard_filters(false).parents(true).follow_links(true).add_custom_ignore_filename(IGNORE_FILE);
    let target = full.clone();
    builder
        .max_depth(Some(path.split('/').count()))
        .filter_entry(move |entry| target.starts_with(entry.path()));
    full.exists() && !builder.build().flatten().any(|entry| entry.path() == full)
}

/// Finds a file below `root` that was modified after `time_ms` (milliseconds since the Unix epoch).
pub(super) fn find_modified_after(
    root: &Path,
    mount_points: &BTreeMap<String, bool>,
    time_ms: u64,
) -> Option<String> {
    let millis = |it: &Metadata| i128::from(it.mtime()) * 1000 + i128::from(it.mtime_nsec()) / 1_000_000;
    let root = root.canonicalize().ok()?;
    let mut files = walk_files(&root, mount_points).take(FILES_MAX).flatten();
    files.find(|(_, _, it)| it.is_file() && millis(it) > time_ms.into()).map(|(_, name, _)| name)
}

/// Finds a file of a mounted path that differs from `deployed`, among those that have changed since `time_ms`. The name
/// is empty if the path is itself that file.
pub(super) fn find_edit(
    project: &Path,
    path: &str,
    mount_points: &BTreeMap<String, bool>,
    deployed: &Manifest,
    time_ms: u64,
) -> Option<String> {
    let root = project.join(path).canonicalize().ok()?;
    if root.is_dir() && is_ignored(project, path) {
        return None;
    }
    // Unlike the modification time, this is also new for a file that was moved here or unpacked.
    let changed_at =
        |file: &Metadata| i128::from(file.ctime()) * 1000 + i128::from(file.ctime_nsec()) / 1_000_000;
    let mut budget = COMPARED_BYTES_MAX;
    for (file, name, metadata) in walk_files(&root, mount_points).take(FILES_MAX).flatten() {
        let is_recent = metadata.is_file() && changed_at(&metadata) > time_ms.into();
        if !is_recent || is_volatile(&name) || is_placeholder(&name) {
            continue;
        }

        let key = if name.is_empty() { Upload::SINGLE_FILE_NAME } else { &name };
        let is_edited = match deployed.entries.get(key).map(|entry| &entry.content) {
            Some(content @ Content::File { size, .. }) if *size == metadata.len() => {
                let Some(left) = budget.checked_sub(*size) else { continue };
                budget = left;
                File::open(file).and_then(hash).is_ok_and(|local| local != *content)
            }
            // An empty file replaces nothing in a volume.
            _ => metadata.len() > 0,
        };
        if is_edited {
            return Some(name);
        }
    }
    None
}

/// The files that are not ignored, each with its path below `root`.
fn walk_files(
    root: &Path,
    mount_points: &BTreeMap<String, bool>,
) -> impl Iterator<Item = Result<(PathBuf, String, Metadata)>> {
    let excluded: Vec<PathBuf> = mount_points.keys().map(|path| root.join(path)).collect();
    let mut builder = WalkBuilder::new(root);
    builder.standard_filters(false).parents(true).add_custom_ignore_filename(IGNORE_FILE);
    builder.filter_entry(move |entry| !excluded.iter().any(|path| path == entry.path()));
    let describe = move |entry: DirEntry| {
        // Fail on an invalid ignore pattern, because it may have been meant to keep private files out of the upload.
        if let Some(error) = entry.error() {
            bail!("{error}");
        }
        let name = path_to_str(entry.path().strip_prefix(root)?)
            .with_context(|| entry.path().display().to_string())?
            .to_owned();
        let metadata = entry.metadata()?;
        Ok((entry.into_path(), name, metadata))
    };
    builder.build().map(move |entry| describe(entry.map_err(|error| anyhow!("{error}"))?))
}

fn path_to_str(path: &Path) -> Result<&str> {
    path.to_str()
        .with_context(|| format!("the file name is not UTF-8; rename the file, or list it in {IGNORE_FILE}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_files_and_nested_volumes_are_left_out() {
        let project = tempfile::tempdir().expect("a directory");
        let files = [
            "app/main.py",
            "app/.env",
            "app/x.log",
            "app/build/a",
            "app/lib/build/a",
            "app/data/db",
            "empty/.gitkeep",
        ];
        for (name, text) in
            files.map(|name| (name, "x")).into_iter().chain([(IGNORE_FILE, "*.log\n/app/build\n")])
        {
            let path = project.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent"))
                .and_then(|()| fs::write(path, text))
                .expect("a file");
        }
        let names = |path: &str, mount_points: &[&str]| {
            let mount_points = mount_points.iter().map(|path| ((*path).to_owned(), false)).collect();
            let scanned = ScanResult::read(&project.path().join(path), &mount_points, |_, _| ())
                .expect("it is readable");
            Manifest::decode(&scanned.manifest.encode())
                .expect("it is valid")
                .entries
                .into_keys()
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            names("app", &["data", "new/inner"]),
            " .env data lib lib/build lib/build/a main.py new new/inner"
        );
        assert_eq!(
            [".", "./app/lib/build", "./app/build"].map(|path| is_ignored(project.path(), path)),
            [false, false, true]
        );
        assert_eq!([names("app/main.py", &[]), names("empty", &[]), names("absent", &[])], [" file", "", ""]);
    }

    #[test]
    fn paths_that_git_ignores_are_marked() {
        let project = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(project.path().join("app/media")).expect("a directory");
        for (name, text) in
            [(".gitignore", "*.db\nmedia/\n"), ("app/a.db", "x"), ("app/a.py", "x"), ("app/media/a", "x")]
        {
            fs::write(project.path().join(name), text).expect("a file");
        }
        let root = project.path().join("app");
        let mut scanned = ScanResult::read(&root, &BTreeMap::new(), |_, _| ()).expect("it is readable");
        scanned.mark_untracked(&root);
        assert_eq!(Vec::from_iter(scanned.manifest.untracked), ["a.db", "media"]);
    }

    #[test]
    fn a_large_directory_is_rejected_without_being_read() {
        let project = tempfile::tempdir().expect("a directory");
        File::create(project.path().join("table"))
            .and_then(|file| file.set_len(20 << 30))
            .expect("a sparse file");
        let scanned = ScanResult::read(project.path(), &BTreeMap::new(), |_, _| panic!("it is read"));
        assert!(scanned.is_err_and(|error| error.is::<UploadTooLarge>()));
    }
}
