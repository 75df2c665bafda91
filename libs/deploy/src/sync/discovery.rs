//! Finds the stacks in a checkout of a repository.

use super::manifests;
use crate::Reporter;
use crate::stack::project::COMPOSE_FILE_NAMES;
use crate::stack::source::{FileOptions, ProjectSource};
use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_formats::files::repository::{Format, Layout, StackSource};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// This file takes precedence over a Compose file in the same directory, which is usually meant for development.
const STACK_FILE_NAME: &str = "docker-stack.yml";
const STACKS_MAX: usize = 500;

/// Lists the stacks in the order of their paths. `describe` formats the error of a single stack.
pub(super) fn find_stacks(
    reporter: &mut dyn Reporter,
    root: &Path,
    layout: &Layout,
    describe: fn(anyhow::Error) -> String,
) -> Result<Vec<StackSource>> {
    let directories = list_directories(root, layout)?;
    let has_main_file = |directory: &PathBuf| Some((directory.clone(), find_main_file(directory, layout)?));
    let candidates: BTreeSet<_> = directories.iter().filter_map(has_main_file).collect();
    let others = directories.iter().filter(|directory| find_main_file(directory, layout).is_none());
    let manifests = manifests::find_stacks(root, &directories[0], others.map(PathBuf::as_path), layout);
    check_count(candidates.len() + manifests.len(), layout)?;

    let mut stacks = Vec::<StackSource>::new();
    let mut included = BTreeSet::new();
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
        stacks.push(StackSource { directory, name: name.map_err(describe), format: Format::Compose });
    }
    stacks.extend(manifests);
    // Report an error for deployed stacks that are now behind a symlink or in a submodule, so that they are not treated
    // as deleted.
    for directory in &layout.deployed {
        if stacks.iter().all(|it| it.directory != *directory)
            && is_behind_link_or_submodule(root, directory, layout)
        {
            let reason = "the path has become a link or a submodule, which is not searched; restore the directory, or delete it";
            let name = Err(reason.into());
            stacks.push(StackSource { directory: directory.clone(), name, format: Format::default() });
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
        let has_stack = || find_main_file(&path, layout).is_some() || manifests::may_be_stack(&path, layout);
        is_submodule || it.is_symlink() && has_stack()
    })
}

/// Reads the Compose files of the stack in `directory`.
pub(super) fn open_stack(root: &Path, directory: &str, layout: &Layout) -> Result<ProjectSource> {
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

fn search_path(layout: &Layout) -> &str {
    if layout.path.is_empty() { "." } else { &layout.path }
}

/// The directories that are searched, beginning with the sync's path. Hidden ones and links are not.
fn list_directories(root: &Path, layout: &Layout) -> Result<Vec<PathBuf>> {
    let search_path = search_path(layout);
    let start = root.join(search_path.trim_start_matches('/')).canonicalize();
    let start = start.and_then(|start| start.read_dir().map(|_| start));
    let start = start.with_context(|| format!("cannot read the path `{search_path}` in the repository"))?;
    ensure!(start.starts_with(root), "the path `{search_path}` is outside the repository");
    let mut directories = Vec::new();
    let mut next = vec![start];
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
        directories.push(directory);
    }
    directories.sort();
    Ok(directories)
}

fn check_count(stacks: usize, layout: &Layout) -> Result<()> {
    let file = layout.files.first().map_or("Compose file", String::as_str);
    let advice = match layout.manifests_name {
        Some(_) => " and no manifests; check --path",
        None => "; check --path and --file, or add --manifests for Kubernetes objects",
    };
    ensure!(stacks > 0, "the path `{}` in the repository has no {file}{advice}", search_path(layout));
    ensure!(
        stacks <= STACKS_MAX,
        "the repository has more than {STACKS_MAX} stacks; select some with --path"
    );
    Ok(())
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
        (Ok(name), Some(other)) => {
            let has_compose_file = stack.format == Format::Compose || other.format == Format::Compose;
            let fix = if has_compose_file { "set `name:` in" } else { "rename" };
            Err(format!(
                "`{directory}` and `{}` both define the stack {name}; {fix} one of them",
                other.directory
            ))
        }
        (name, _) => name.clone(),
    };
    StackSource { directory, name, format: stack.format }
}
