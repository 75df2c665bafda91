//! Reads kustomizations and the files that they name.

use super::shape::{self, USE_KUSTOMIZE};
use crate::manifest::{Document, Reader, Source};
use crate::object::{Field, Object};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The names of a directory's kustomization file.
pub const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// The maximum total size of the files that a build reads and the copies that it makes.
const BYTES_MAX: usize = 64 << 20;
/// A fixed overhead charged per file, so that `BYTES_MAX` also limits the number of files.
const FILE_COST_BYTES: usize = 4 << 10;

/// File system access for a Kustomize build. Error messages include the path.
pub trait Files {
    /// Resolves symlinks and `..` in `path`. Fails if the path does not exist.
    fn canonicalize(&self, path: &Path) -> Result<PathBuf, String>;
    /// Whether the path is a directory.
    fn is_directory(&self, path: &Path) -> bool;
    /// A file's contents.
    fn read(&self, path: &Path) -> Result<Vec<u8>, String>;
    /// Formats a path for use in messages.
    fn display(&self, path: &Path) -> String;
}

pub(super) struct Kustomization {
    pub directory: PathBuf,
    pub object: Object,
    pub source: Source,
}

impl Kustomization {
    pub fn list(&self, key: &str) -> Vec<Field<'_>> {
        self.object.at(key).list()
    }

    pub fn is_component(&self) -> bool {
        self.object.kind() == "Component"
    }

    pub fn error(&self, field: &Field<'_>, reason: impl std::fmt::Display) -> String {
        let separator = if field.path.is_empty() { "" } else { ": " };
        format!("{}: {}{separator}{reason}", self.source.locate(&field.path), field.path)
    }
}

pub(super) struct Loader<'a> {
    files: &'a dyn Files,
    reader: &'a mut Reader,
    bytes: usize,
}

impl<'a> Loader<'a> {
    pub fn new(files: &'a dyn Files, reader: &'a mut Reader) -> Self {
        Self { files, reader, bytes: 0 }
    }

    pub fn charge_bytes(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes = self.bytes.saturating_add(bytes);
        match self.bytes {
            ..=BYTES_MAX => Ok(()),
            _ => Err(format!("the kustomization expands to more than {} MiB", BYTES_MAX >> 20)),
        }
    }

    pub fn kustomization(&mut self, directory: &Path) -> Result<Kustomization, String> {
        let candidates =
            FILE_NAMES.iter().filter_map(|name| self.files.canonicalize(&directory.join(name)).ok());
        let [path] = &Vec::from_iter(candidates)[..] else {
            return Err(format!(
                "{} must be a directory with one {}",
                self.files.display(directory),
                FILE_NAMES[0]
            ));
        };
        let (name, bytes) = self.read(path)?;
        let Ok([(value, source)]) = <[_; 1]>::try_from(self.reader.read_values(&name, &bytes)?) else {
            return Err(format!("{name}: expected one YAML document"));
        };
        let file = Kustomization { directory: directory.to_owned(), object: Object(value), source };
        shape::check_kustomization(&file.object.root(), &|field, reason| file.error(field, reason))?;
        Ok(file)
    }

    /// Loads the kustomization in the directory that `entry` names. Returns `None` if `entry` names a file.
    pub fn load_nested(
        &mut self,
        file: &Kustomization,
        entry: &Field<'_>,
    ) -> Result<Option<Kustomization>, String> {
        let path = self.locate(file, entry, entry.text())?;
        self.files.is_directory(&path).then(|| self.kustomization(&path)).transpose()
    }

    pub fn documents(&mut self, file: &Kustomization, entry: &Field<'_>) -> Result<Vec<Document>, String> {
        let (name, bytes) = self.file(file, entry, entry.text())?;
        self.reader.read(&name, &bytes)
    }

    /// The YAML documents in an entry's text, or in the file that it names.
    pub fn values(
        &mut self,
        file: &Kustomization,
        entry: &Field<'_>,
        is_inline: bool,
    ) -> Result<Vec<Value>, String> {
        let (name, bytes) = if is_inline {
            (file.error(entry, "its text"), entry.text().into())
        } else {
            self.file(file, entry, entry.text())?
        };
        Ok(self.reader.read_values(&name, &bytes)?.into_iter().map(|(value, _)| value).collect())
    }

    /// Reads a file and returns its display name and contents. As in Kustomize, the file must be inside the
    /// kustomization's directory, so that a downloaded base cannot send the user's other files to a cluster.
    pub fn file(
        &mut self,
        file: &Kustomization,
        entry: &Field<'_>,
        name: &str,
    ) -> Result<(String, Vec<u8>), String> {
        let path = self.locate(file, entry, name)?;
        if !path.starts_with(&file.directory) {
            return Err(file.error(entry, format!("`{name}` is outside the kustomization's directory")));
        }
        self.read(&path).map_err(|reason| file.error(entry, reason))
    }

    fn locate(&self, file: &Kustomization, entry: &Field<'_>, name: &str) -> Result<PathBuf, String> {
        self.files.canonicalize(&file.directory.join(name)).map_err(|reason| {
            let is_remote = ["://", "git@", "github.com/", "?ref="].iter().any(|part| name.contains(part));
            file.error(
                entry,
                if is_remote { format!("URLs are not supported; {USE_KUSTOMIZE}") } else { reason },
            )
        })
    }

    fn read(&mut self, path: &Path) -> Result<(String, Vec<u8>), String> {
        let bytes = self.files.read(path)?;
        self.charge_bytes(bytes.len() + FILE_COST_BYTES)?;
        Ok((self.files.display(path), bytes))
    }
}
