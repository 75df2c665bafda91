//! Docker's rules for where the sources of COPY and ADD end up.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_dockerfile::{Copy, IgnoreRules, Source, glob};

use crate::build::Build;
use crate::cache::TempPath;
use crate::files::{Changes, Entry, Kind, Tree, archive, follow_symlinks, resolve, select};
use crate::step::StepRun;

pub struct Target<'s, 'a> {
    pub changes: Changes<'s>,
    step: &'s StepRun<'s, 'a>,
    copy: &'s Copy,
    excludes: IgnoreRules,
    /// The destination path, with symlinks resolved.
    path: PathBuf,
    /// The files that have been copied to the destination path itself, rather than into it as a directory.
    files_at_path: Vec<PathBuf>,
    /// The contents of extracted archives.
    extracted: Vec<TempPath>,
}

impl<'s, 'a> Target<'s, 'a> {
    pub fn new(step: &'s StepRun<'s, 'a>, copy: &'s Copy, changes: Changes<'s>) -> Result<Self> {
        let excludes = IgnoreRules::new(&copy.excludes).map_err(|error| anyhow!("--exclude: {error}"))?;
        let path = changes.resolve(Path::new(&copy.destination))?;
        Ok(Self { changes, step, copy, excludes, path, files_at_path: Vec::new(), extracted: Vec::new() })
    }

    /// Copies the files that match `pattern`. As in BuildKit, it is not an error if a wildcard matches nothing.
    pub fn add_pattern(&mut self, tree: &dyn Tree, pattern: &str, unpack: bool) -> Result<()> {
        for path in select::expand(tree, pattern, self.copy.parents)? {
            self.step.build.session.check_canceled()?;
            let parent = resolve(&|path| tree.get(path), path.parent().unwrap_or(&path))?;
            let unfollowed: PathBuf = parent.iter().chain(path.file_name()).collect();
            let Some(entry) = tree.get(&unfollowed)? else {
                ensure!(
                    glob::has_wildcards(pattern),
                    describe_missing(self.step.build, &self.copy.from, pattern)
                );
                continue;
            };
            if self.copy.parents {
                self.add_with_parents(tree, &path, select::pivot_depth(pattern), &unfollowed, entry)?;
                continue;
            }
            match follow_symlinks(tree, &unfollowed)? {
                Some((from, entry)) if entry.is_directory() => self.add_directory(tree, &from)?,
                Some((_, entry)) => self.add_file(&path, entry, unpack)?,
                None if glob::has_wildcards(pattern) => self.add_file(&path, entry, false)?,
                None => {
                    let target = resolve(&|path| tree.get(path), &unfollowed)?;
                    let missing =
                        describe_missing(self.step.build, &self.copy.from, &target.to_string_lossy());
                    return Err(anyhow!("`{pattern}` is a symbolic link, and its target {missing}"));
                }
            }
        }
        Ok(())
    }

    /// Copies a file into the destination if that is a directory, and otherwise to the destination.
    pub fn add_file(&mut self, source: &Path, entry: Entry, unpack: bool) -> Result<()> {
        let name =
            source.file_name().with_context(|| format!("`{}` is not a file name", source.display()))?;
        if self.excludes.is_ignored(&name.to_string_lossy()) {
            return Ok(());
        }
        if let (true, Kind::File { data, .. }) = (unpack, &entry.kind) {
            let check_canceled = || self.step.build.session.check_canceled();
            let extracted = archive::extract(
                self.step.build.cache,
                data,
                &mut self.changes,
                &self.path,
                &self.excludes,
                &check_canceled,
            );
            if let Some(contents) =
                extracted.with_context(|| format!("cannot extract `{}`", source.display()))?
            {
                self.extracted.push(contents);
                return Ok(());
            }
        }
        let destination = &self.copy.destination;
        if destination.ends_with('/')
            || self.changes.get(&self.path)?.is_some_and(|entry| entry.is_directory())
        {
            return self.changes.add(&self.path.join(name), entry);
        }
        self.files_at_path.push(source.to_owned());
        self.changes.add(&self.path, entry)
    }

    /// Warns if several files were copied to one path. As in BuildKit, the last one stays.
    pub fn warn_about_overwrites(&self) {
        if let [.., overwritten, last] = self.files_at_path.as_slice() {
            let destination = &self.copy.destination;
            self.step.progress.warn(format!(
                "`{}` overwrites `{}` as `{destination}`; name one file, or end the destination with `/` to keep all",
                last.display(),
                overwritten.display()
            ));
        }
    }

    /// Copies a directory's contents. The destination does not inherit the source directory's owner or mode.
    fn add_directory(&mut self, tree: &dyn Tree, from: &Path) -> Result<()> {
        if self.changes.get(&self.path)?.is_none_or(|entry| !entry.is_directory()) {
            self.changes.add(&self.path, Entry::new(Kind::Directory, 0o755))?;
        }
        self.changes.add_children(tree, from, &self.path, &self.excludes, Path::new(""))
    }

    fn add_with_parents(
        &mut self,
        tree: &dyn Tree,
        path: &Path,
        pivot_depth: usize,
        from: &Path,
        entry: Entry,
    ) -> Result<()> {
        let relative = |path: &Path| path.iter().skip(pivot_depth).collect::<PathBuf>();
        let relative_path = relative(path);
        let is_directory = entry.is_directory();
        if relative_path.file_name().is_none() {
            return if is_directory {
                self.add_directory(tree, from)
            } else {
                self.add_file(path, entry, false)
            };
        }
        if self.excludes.is_ignored(&relative_path.to_string_lossy()) {
            return Ok(());
        }
        let parents: Vec<&Path> = path.ancestors().take(relative_path.iter().count()).skip(1).collect();
        for parent in parents.into_iter().rev() {
            let to = self.changes.resolve(&self.path.join(relative(parent)))?;
            if let (None, Some((_, entry))) = (self.changes.get(&to)?, follow_symlinks(tree, parent)?) {
                self.changes.add(&to, entry)?;
            }
        }
        let to = self.path.join(&relative_path);
        self.changes.add(&to, entry)?;
        if is_directory {
            self.changes.add_children(tree, from, &to, &self.excludes, &relative_path)
        } else {
            Ok(())
        }
    }
}

/// The error for a source that does not exist.
pub fn describe_missing(build: &Build, from: &Source, path: &str) -> String {
    let location = match from {
        Source::Context(name) => {
            let context =
                if name.is_empty() { "the build context".into() } else { format!("the context `{name}`") };
            return format!(
                "`{path}` was not found in {context}: check that it is inside the context's directory and not in .dockerignore"
            );
        }
        Source::Stage(index) => format!("the stage `{}`", build.plan.stages[*index].name),
        Source::Image(image) => format!("the image `{}`", image.reference),
        Source::Scratch => "`scratch`".into(),
    };
    format!("`/{path}` was not found in {location}")
}
