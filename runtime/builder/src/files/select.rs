//! Finds the paths that a source of COPY matches.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rswarm_dockerfile::glob;

use super::{ENTRIES_MAX, Tree, follow_symlinks};

/// Expands wildcards. The paths may contain symlinks, and need not exist. With `is_recursive`, `**` matches any number
/// of directories.
pub fn expand(tree: &dyn Tree, pattern: &str, is_recursive: bool) -> Result<BTreeSet<PathBuf>> {
    let mut matches = BTreeSet::from([PathBuf::new()]);
    let mut visited = 0;
    for part in pattern.split('/').filter(|part| !matches!(*part, "" | ".")) {
        let mut pending = std::mem::take(&mut matches);
        while let Some(path) = pending.pop_first() {
            if !glob::has_wildcards(part) {
                matches.insert(path.join(part));
                continue;
            }
            let Some((directory, _)) =
                follow_symlinks(tree, &path)?.filter(|(_, entry)| entry.is_directory())
            else {
                continue;
            };
            let names = tree.names(&directory)?;
            visited += names.len();
            ensure!(visited <= 4 * ENTRIES_MAX, "`{pattern}` searches too many files");
            if is_recursive && part == "**" {
                for name in names {
                    if tree.get(&directory.join(&name))?.is_some_and(|entry| entry.is_directory()) {
                        pending.insert(path.join(name));
                    }
                }
                matches.insert(path);
            } else {
                let names = names.iter().filter(|name| glob::matches(part, &name.to_string_lossy()));
                matches.extend(names.map(|name| path.join(name)));
            }
        }
    }
    Ok(matches)
}

/// The number of leading components that `COPY --parents` drops: those before `/./`.
pub fn pivot_depth(pattern: &str) -> usize {
    pattern.split_once("/./").map_or(0, |(before, _)| super::normalize(Path::new(before)).iter().count())
}
