//! Finds the stacks in a checkout of a repository.

use super::project::COMPOSE_FILE_NAMES;
use super::source::{FileOptions, ProjectSource};
use crate::Reporter;
use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_formats::files::repository::{Layout, StackSource};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// This file takes precedence over a Compose file in the same directory, which is usually meant for development.
const STACK_FILE_NAME: &str = "docker-stack.yml";
const STACKS_MAX: usize = 500;

/// Lists the stacks in the order of their paths. `describe` formats the error of a single stack.
pub(crate) fn find_stacks(
    reporter: &mut dyn Reporter,
    root: &Path,
    layout: &Layout,
    describe: fn(anyhow::Error) -> String,
) -> Result<Vec<StackSource>> {
    let candidates = find_directories(root, layout)?;
    let (mut stacks, mut included) = (Vec::<StackSource>::new(), BTreeSet::new());
    for (path, main_file) in &candidates {
        if main_file.canonicalize().is_ok_and(|file| file.starts_with(path) && included.contains(&file)) {
            continue;
        }
        let directory = path.strip_prefix(root)?.to_string_lossy();
        let directory = if directory.is_empty() { ".".to_owned() } else { directory.into_owned() };
        let is_broken_parent =
            |it: &&StackSource| it.name.is_err() && path.starts_with(root.join(&it.directory));
        let name = match stacks.iter().find(is_broken_parent) {
            Some(parent) => Err(anyhow!(
                "fix the stack in `{}` first, which may include this directory",
                parent.directory
            )),
            None => open_stack(root, &directory, layout).and_then(|mut source| {
                let name = source.name(reporter)?;
                if candidates.iter().any(|(other, _)| other != path && other.starts_with(path)) {
                    source.set_name(&name);
                    source.load(reporter)?;
                    included.extend(source.loaded_files().filter(|file| file.starts_with(path)));
                }
                Ok(name)
            }),
        };
        stacks.push(StackSource { directory, name: name.map_err(describe) });
    }
    // Report an error for deployed stacks that are now behind a symlink or in a submodule, so that they are not treated
    // as deleted.
    for directory in &layout.deployed {
        if stacks.iter().all(|it| it.directory != *directory)
            && is_behind_link_or_submodule(root, directory, layout)
        {
            let reason = "the path has become a link or a submodule, which is not searched; restore the directory, or delete it";
            stacks.push(StackSource { directory: directory.clone(), name: Err(reason.into()) });
        }
    }
    Ok(stacks.iter().map(|stack| reject_duplicate(stack, &stacks)).collect())
}

/// Whether a directory may still have a stack, but lies behind a link or in a submodule.
fn is_behind_link_or_submodule(root: &Path, directory: &str, layout: &Layout) -> bool {
    let path = root.join(directory);
    path.ancestors().take_while(|it| *it != root).any(|it| {
        let is_submodule =
            it.read_dir().is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied);
        is_submodule || it.is_symlink() && find_main_file(&path, layout).is_some()
    })
}

/// Reads the Compose files of the stack in `directory`.
pub(crate) fn open_stack(root: &Path, directory: &str, layout: &Layout) -> Result<ProjectSource> {
    let path: PathBuf = root.join(directory).components().collect();
    let main_file = find_main_file(&path, layout).with_context(|| format!("`{directory}` has no stack"))?;
    let paths = |names: &[String]| Vec::from_iter(names.iter().map(PathBuf::from));
    let mut explicit_paths = paths(&layout.files);
    // Pass the path explicitly, because the default Compose file lookup would miss `docker-stack.yml` or a dangling
    // symlink and continue in the parent directory.
    if explicit_paths.is_empty() && (main_file.ends_with(STACK_FILE_NAME) || !main_file.is_file()) {
        explicit_paths.push(main_file);
    }
    let options =
        FileOptions { env_files: paths(&layout.env_files), profiles: layout.profiles.clone(), builtin: None };
    ProjectSource::in_checkout(&explicit_paths, &options, root, path)
}

/// The directories that have a Compose file, each with that file. Hidden directories and links are not searched.
fn find_directories(root: &Path, layout: &Layout) -> Result<BTreeSet<(PathBuf, PathBuf)>> {
    let search_path = if layout.path.is_empty() { "." } else { &layout.path };
    let start = root.join(search_path.trim_start_matches('/')).canonicalize();
    let start = start.and_then(|start| start.read_dir().map(|_| start));
    let start = start.with_context(|| format!("cannot read the path `{search_path}` in the repository"))?;
    ensure!(start.starts_with(root), "the path `{search_path}` is outside the repository");
    let (mut directories, mut next) = (BTreeSet::new(), vec![start]);
    while let Some(directory) = next.pop() {
        let entries = match directory.read_dir() {
            // Skip Git submodules, which appear in the checkout as unreadable directories.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".") {
                next.push(entry.path());
            }
        }
        directories.extend(find_main_file(&directory, layout).map(|file| (directory, file)));
    }
    let file = layout.files.first().map_or("Compose file", String::as_str);
    ensure!(
        !directories.is_empty(),
        "the path `{search_path}` in the repository has no {file}; check --path and --file"
    );
    ensure!(
        directories.len() <= STACKS_MAX,
        "the repository has more than {STACKS_MAX} stacks; select some with --path"
    );
    Ok(directories)
}

fn find_main_file(directory: &Path, layout: &Layout) -> Option<PathBuf> {
    let find = |name: &str| Some(directory.join(name)).filter(|path| path.symlink_metadata().is_ok());
    match layout.files.first() {
        Some(name) => find(name),
        None => [STACK_FILE_NAME].into_iter().chain(COMPOSE_FILE_NAMES).find_map(find),
    }
}

fn reject_duplicate(stack: &StackSource, stacks: &[StackSource]) -> StackSource {
    let directory = stack.directory.clone();
    let other = stacks.iter().find(|other| other.name == stack.name && other.directory != directory);
    let name = match (&stack.name, other) {
        (Ok(name), Some(StackSource { directory: other, .. })) => Err(format!(
            "`{directory}` and `{other}` both define the stack {name}; set `name:` in one of them"
        )),
        (name, _) => name.clone(),
    };
    StackSource { directory, name }
}
