//! Finds the files that a Dockerfile's sources can reach. Symbolic links resolve as if the context were the root of the
//! file system.

use super::{Entries, Entry, Kind, Tree, check_entry_limit, components, join, read_error, split, text};
use anyhow::Result;
use rswarm_dockerfile::{IgnoreRules, glob};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::rc::Rc;

/// Linux's limit for the symbolic links in one path.
const LINKS_MAX: usize = 40;

type Paths = BTreeSet<Vec<u8>>;

/// Lists the paths that match the patterns, with their descendants, their ancestors and the symlinks that lead to them.
pub fn scan(tree: &dyn Tree, ignore: &IgnoreRules, patterns: &[String]) -> Result<Entries> {
    let mut scanner = Scanner::new(tree, ignore);
    let mut directories = Paths::new();
    for pattern in patterns {
        directories.extend(scanner.expand(pattern)?);
    }
    // A parent sorts before its children, so no directory is read twice.
    while let Some(directory) = directories.pop_first() {
        for name in scanner.read_names(&directory)? {
            let path = join(&directory, &name);
            if scanner.visit(&path, true)? == Some(Kind::Directory) {
                directories.insert(path);
            }
        }
    }
    Ok(scanner.entries)
}

/// Resolves the symlinks in a path. Returns `None` if the target does not exist inside the tree.
pub fn resolve(tree: &dyn Tree, path: &[u8]) -> Result<Option<(Vec<u8>, Kind)>> {
    Scanner::new(tree, &IgnoreRules::default()).follow(b"", path, true)
}

struct Scanner<'a> {
    tree: &'a dyn Tree,
    ignore: &'a IgnoreRules,
    names: BTreeMap<Vec<u8>, Rc<Paths>>,
    /// Ignored directories, which are listed only if a negated (`!`) pattern matches something inside them.
    deferred: Entries,
    entries: Entries,
}

impl<'a> Scanner<'a> {
    fn new(tree: &'a dyn Tree, ignore: &'a IgnoreRules) -> Self {
        Self { tree, ignore, names: BTreeMap::new(), deferred: Entries::new(), entries: Entries::new() }
    }

    /// Lists the matches of a pattern, and returns the directories among them.
    fn expand(&mut self, pattern: &str) -> Result<Paths> {
        let mut matches = Paths::from([Vec::new()]);
        let mut parts = pattern.split('/').filter(|part| !matches!(*part, "" | ".")).peekable();
        while let Some(part) = parts.next() {
            let mut pending = std::mem::take(&mut matches);
            while let Some(directory) = pending.pop_first() {
                for name in self.matching_names(&directory, part)? {
                    let Some((path, Kind::Directory)) =
                        self.follow(&directory, &name, parts.peek().is_none())?
                    else {
                        continue;
                    };
                    // `**` is recursive with `--parents` and otherwise like `*`; the listing covers both.
                    if part == "**" && path == join(&directory, &name) {
                        pending.insert(path.clone());
                    }
                    matches.insert(path);
                }
                if part == "**" {
                    matches.insert(directory);
                }
            }
        }
        Ok(matches)
    }

    fn matching_names(&mut self, directory: &[u8], part: &str) -> Result<Vec<Vec<u8>>> {
        if !glob::has_wildcards(part) {
            return Ok(vec![part.into()]);
        }
        // Also accept an exact match, because the source of a `RUN --mount` is a literal path even if it looks like a
        // pattern.
        let is_match = |name: &&Vec<u8>| *name == part.as_bytes() || glob::matches(part, &text(name));
        Ok(self.cached_names(directory)?.iter().filter(is_match).cloned().collect())
    }

    /// Resolves a path, and lists the directories and symlinks along it. A regular file at its end is listed only if
    /// `with_file` is set.
    fn follow(&mut self, directory: &[u8], path: &[u8], with_file: bool) -> Result<Option<(Vec<u8>, Kind)>> {
        let mut remaining: Vec<Vec<u8>> = components(path).rev().map(Vec::from).collect();
        let mut directory = directory.to_vec();
        let mut links = 0;
        while let Some(name) = remaining.pop() {
            if name == b".." {
                directory.truncate(split(&directory).0.len());
                continue;
            }
            // Require an exact name match. On a case-insensitive file system, `.ENV` would otherwise find an ignored
            // `.env`.
            if !self.cached_names(&directory)?.contains(&name) {
                return Ok(None);
            }
            let path = join(&directory, &name);
            match self.visit(&path, with_file && remaining.is_empty())? {
                Some(Kind::Directory) => directory = path,
                Some(Kind::File) if remaining.is_empty() => return Ok(Some((path, Kind::File))),
                Some(Kind::Symlink(target)) if links < LINKS_MAX => {
                    links += 1;
                    if target.starts_with(b"/") {
                        directory.clear();
                    }
                    remaining.extend(components(&target).rev().map(Vec::from));
                }
                _ => return Ok(None),
            }
        }
        Ok(Some((directory, Kind::Directory)))
    }

    /// Lists a path unless it is ignored. Returns `None` if neither it nor anything below it is visible.
    fn visit(&mut self, path: &[u8], with_file: bool) -> Result<Option<Kind>> {
        let is_ignored = self.ignore.is_ignored(&text(path));
        if is_ignored && !self.ignore.may_include_below(&text(path)) {
            return Ok(None);
        }
        let entry = match self.tree.entry(path) {
            Err(error) if is_ignored && error.kind() == ErrorKind::PermissionDenied => None,
            entry => entry.map_err(|error| read_error(path, &error))?,
        };
        let Some(entry) = entry else { return Ok(None) };
        let kind = entry.kind.clone();
        match kind {
            Kind::Directory if is_ignored => _ = self.deferred.insert(path.into(), entry),
            _ if is_ignored => return Ok(None),
            Kind::File if !with_file => {}
            _ => self.add(path, entry)?,
        }
        Ok(Some(kind))
    }

    fn add(&mut self, mut path: &[u8], entry: Entry) -> Result<()> {
        self.entries.insert(path.into(), entry);
        while let Some(parent) = self.deferred.remove(split(path).0) {
            path = split(path).0;
            self.entries.insert(path.into(), parent);
        }
        check_entry_limit(self.entries.len())
    }

    fn cached_names(&mut self, directory: &[u8]) -> Result<Rc<Paths>> {
        if !self.names.contains_key(directory) {
            self.names.insert(directory.into(), Rc::new(self.read_names(directory)?.into_iter().collect()));
        }
        Ok(self.names[directory].clone())
    }

    fn read_names(&self, directory: &[u8]) -> Result<Vec<Vec<u8>>> {
        self.tree.names(directory).or_else(|error| match error.kind() {
            ErrorKind::PermissionDenied if self.ignore.is_ignored(&text(directory)) => Ok(Vec::new()),
            _ => Err(read_error(directory, &error)),
        })
    }
}
