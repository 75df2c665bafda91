//! A repository in a local directory.

use crate::crypto::random;
use crate::encoding::Id;
use crate::error::printable;
use crate::storage::{CONFIG, FILE_BYTES_MAX, FileKind, Storage, StoredFile, ignore_not_found};
use bytes::Bytes;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

const TEMPORARY_DIRECTORY: &str = "tmp";
/// Temporary files older than this were left behind by a crash, and are removed.
const TEMPORARY_AGE_MAX: Duration = Duration::from_secs(600);

/// Storage in a local directory. It rejects paths outside the repository layout, so it is safe to pass it paths from
/// other nodes.
#[derive(Clone, Debug)]
pub struct DirectoryStorage {
    root: PathBuf,
}

impl DirectoryStorage {
    /// Creates a storage in the directory `root`, which is created on the first write.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// The sorted names of the directories in the root.
    pub fn repositories(&self) -> io::Result<Vec<String>> {
        let children = children(&self.root).map_err(|error| with_path_context("list", &self.root, &error))?;
        Ok(children.into_iter().filter(|(_, metadata)| metadata.is_dir()).map(|(name, _)| name).collect())
    }

    fn with_checked_path<T>(
        &self,
        verb: &str,
        path: &str,
        action: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        if path != CONFIG && FileKind::ALL.iter().all(|kind| kind.parse_path(path).is_none()) {
            return Err(invalid_path(path));
        }
        let path = self.root.join(path);
        action(&path).map_err(|error| with_path_context(verb, &path, &error))
    }

    fn collect_files(&self, directory: &str, files: &mut Vec<StoredFile>) -> io::Result<()> {
        let location = self.root.join(directory);
        for (name, metadata) in
            children(&location).map_err(|error| with_path_context("list", &location, &error))?
        {
            let path = format!("{directory}/{name}");
            if metadata.is_file() {
                files.push(StoredFile { path, size: metadata.len() });
            } else if metadata.is_dir() && directory == FileKind::Pack.directory() {
                self.collect_files(&path, files)?;
            }
        }
        Ok(())
    }

    fn temporary_path(&self) -> io::Result<PathBuf> {
        let directory = self.root.join(TEMPORARY_DIRECTORY);
        create_directory(&directory)?;
        for (name, metadata) in children(&directory)? {
            let is_old = metadata.modified()?.elapsed().is_ok_and(|age| age > TEMPORARY_AGE_MAX);
            if is_old && Id::parse(&name).is_some() {
                ignore_not_found(fs::remove_file(directory.join(name)))?;
            }
        }
        Ok(directory.join(Id(random()?).to_string()))
    }
}

impl Storage for DirectoryStorage {
    fn list(&self, directory: &str) -> io::Result<Vec<StoredFile>> {
        if FileKind::ALL.iter().all(|kind| kind.directory() != directory) {
            return Err(invalid_path(directory));
        }
        let mut files = Vec::new();
        self.collect_files(directory, &mut files)?;
        Ok(files)
    }

    fn read(&self, path: &str) -> io::Result<Bytes> {
        self.with_checked_path("read", path, |path| read_range(path, 0, fs::metadata(path)?.len()))
    }

    fn read_range(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        self.with_checked_path("read", path, |path| read_range(path, offset, length))
    }

    fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.with_checked_path("write", path, |path| {
            create_directory(parent(path))?;
            let temporary = self.temporary_path()?;
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
            let written = file.write_all(&bytes).and_then(|()| file.sync_all());
            if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
                let _ = fs::remove_file(&temporary);
                return Err(error);
            }
            sync_parent(path)
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.with_checked_path("remove", path, |path| {
            ignore_not_found(fs::remove_file(path))?.map_or(Ok(()), |()| sync_parent(path))
        })
    }
}

fn read_range(path: &Path, offset: u64, length: u64) -> io::Result<Bytes> {
    if length > FILE_BYTES_MAX || !fs::metadata(path)?.is_file() {
        return Err(io::Error::other(format!("not a regular file of at most {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let mut bytes = vec![0; length as usize];
    File::open(path)?.read_exact_at(&mut bytes, offset)?;
    Ok(bytes.into())
}

fn children(directory: &Path) -> io::Result<Vec<(String, Metadata)>> {
    let mut children = Vec::new();
    for entry in ignore_not_found(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        children.extend(entry.file_name().into_string().ok().zip(ignore_not_found(entry.metadata())?));
    }
    children.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(children)
}

fn create_directory(path: &Path) -> io::Result<()> {
    if path.try_exists()? || parent(path) == path {
        return Ok(());
    }
    create_directory(parent(path))?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_parent(path)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn invalid_path(path: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, format!("{} is not a path in a repository", printable(path)))
}

fn with_path_context(verb: &str, path: &Path, error: &io::Error) -> io::Error {
    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        let message = format!("the destination is full: {error}; free some space, or keep fewer backups");
        return io::Error::new(ErrorKind::StorageFull, message);
    }
    io::Error::new(error.kind(), format!("cannot {verb} {}: {error}", printable(&path.to_string_lossy())))
}
