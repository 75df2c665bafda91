//! Reads manifests from files, directories, standard input or a kustomization.

use crate::stack::project::normalize_name;
use crate::{Failure, Reporter, Warning};
use anyhow::{Context as _, Result, ensure};
use rswarm_kubernetes::kustomize::{self, Files};
use rswarm_kubernetes::manifest::{Document, Reader};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const STDIN_NAME: &str = "-";
/// Maximum size of an input file. This only bounds memory use; the parser enforces lower limits.
const READ_BYTES_MAX: u64 = 64 << 20;

/// The options that select manifests.
#[derive(Debug)]
pub struct InputOptions {
    /// YAML or JSON files, directories of them, or `-` for standard input.
    pub files: Vec<PathBuf>,
    /// Directory with a kustomization.yaml.
    pub kustomize: Option<PathBuf>,
    /// Also read the subdirectories of `files`.
    pub recursive: bool,
    /// The objects to omit, each as `KIND` or `KIND/NAME`.
    pub skip: Vec<String>,
}

impl InputOptions {
    /// Reads the objects. Fails if there are none.
    pub fn read(&self, reporter: &mut dyn Reporter) -> Result<Vec<Document>> {
        let mut reader = Reader::default();
        let mut documents = match &self.kustomize {
            Some(directory) => {
                kustomize::build(directory, &LocalFiles, &mut reader).map_err(Failure::general)?
            }
            None => self.read_files(&mut reader)?,
        };
        reporter.warn_all(reader.warnings.into_iter().map(Warning::Manifest).collect())?;
        for skipped in &self.skip {
            let (kind, name) = skipped.split_once('/').unwrap_or((skipped, "*"));
            let count = documents.len();
            documents.retain(|Document { object, .. }| {
                !(object.kind().eq_ignore_ascii_case(kind) && [object.name(), "*"].contains(&name))
            });
            if documents.len() == count {
                reporter.warn(Warning::NothingSkipped { pattern: skipped.clone() })?;
            }
        }
        // Reject empty input: with `--prune`, the empty output of a failed `helm template` would remove the whole
        // stack.
        ensure!(!documents.is_empty(), "the manifests contain no objects");
        Ok(documents)
    }

    /// The default stack name: the name of the first input directory, or of the directory that contains the first input
    /// file.
    pub fn default_stack(&self) -> Option<String> {
        let path =
            self.paths().next().filter(|path| *path != Path::new(STDIN_NAME) && !path.starts_with("/dev"))?;
        let path = std::path::absolute(path).ok()?;
        let directory = if path.is_dir() { &path } else { path.parent()? }.canonicalize().ok()?;
        Some(normalize_name(&directory.file_name()?.to_string_lossy())).filter(|name| !name.is_empty())
    }

    /// The comma-separated input paths, which are recorded in the stack's history.
    pub fn origin(&self) -> String {
        format!("{:.128}", Vec::from_iter(self.paths().map(|path| LocalFiles.display(path))).join(", "))
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.files.iter().chain(&self.kustomize)
    }

    fn read_files(&self, reader: &mut Reader) -> Result<Vec<Document>> {
        let mut documents = Vec::new();
        for path in &self.files {
            ensure!(
                !path.to_string_lossy().contains("://"),
                Failure::usage_error("-f does not download URLs")
                    .with_help("pipe `curl -fL URL` into `-f -`")
            );
            for file in if path.is_dir() { self.list_directory(path)? } else { vec![path.clone()] } {
                let read =
                    LocalFiles.read(&file).and_then(|bytes| reader.read(&LocalFiles.display(&file), &bytes));
                documents.extend(read.map_err(Failure::general)?);
            }
        }
        Ok(documents)
    }

    fn list_directory(&self, directory: &Path) -> Result<Vec<PathBuf>> {
        let mut walk = ignore::WalkBuilder::new(directory);
        walk.standard_filters(false).hidden(true).max_depth((!self.recursive).then_some(1));
        let mut files = Vec::new();
        for entry in walk.sort_by_file_path(Path::cmp).build() {
            let path = entry.with_context(|| format!("cannot read {}", directory.display()))?.into_path();
            let parent = path.parent().unwrap_or(directory).display();
            let reject = |description: &str, help: String| {
                Failure::general(format!("{parent} is {description}")).with_help(help)
            };
            ensure!(
                !path.ends_with("Chart.yaml"),
                reject(
                    "a Helm chart",
                    format!("run `helm template NAME {parent} | rswarm apply -f - --stack NAME`")
                )
            );
            ensure!(
                !kustomize::FILE_NAMES.iter().any(|name| path.ends_with(name)),
                reject("a kustomization", format!("use `-k {parent}`"))
            );
            if path.extension().is_some_and(|it| it == "yaml" || it == "yml" || it == "json")
                && !path.is_dir()
            {
                files.push(path);
            }
        }
        let hint = if self.recursive { "" } else { "; add -R to read its subdirectories" };
        ensure!(!files.is_empty(), "{} has no .yaml, .yml or .json file{hint}", directory.display());
        Ok(files)
    }
}

struct LocalFiles;

impl Files for LocalFiles {
    fn canonicalize(&self, path: &Path) -> Result<PathBuf, String> {
        path.canonicalize().map_err(|error| format!("cannot read {}: {error}", self.display(path)))
    }

    fn is_directory(&self, path: &Path) -> bool {
        path.is_dir()
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, String> {
        let bytes = if path == Path::new(STDIN_NAME) {
            read_limited(io::stdin())
        } else {
            std::fs::File::open(path).and_then(read_limited)
        };
        bytes.map_err(|error| format!("cannot read {}: {error}", self.display(path)))
    }

    fn display(&self, path: &Path) -> String {
        let relative = std::env::current_dir().ok().and_then(|cwd| path.strip_prefix(cwd).ok());
        match &*relative.unwrap_or(path).to_string_lossy() {
            "" => ".",
            STDIN_NAME => "standard input",
            name => name,
        }
        .to_owned()
    }
}

fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match from.take(READ_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 {
        ..=READ_BYTES_MAX => Ok(bytes),
        _ => Err(io::Error::other(format!("the input exceeds {} MiB", READ_BYTES_MAX >> 20))),
    }
}
