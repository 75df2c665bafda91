//! COPY, ADD and WORKDIR, which change files without a container.
//!
//! The cache is checked with two keys. The first covers the whole source and is cheap to compute. The second covers
//! only the resulting changes, but requires reading the copied files.

mod remote;
mod target;

use std::path::Path;

use anyhow::{Result, ensure};
use rswarm_dockerfile::{Copy, CopySource};

use crate::cache::{Key, Lease};
use crate::context::Context;
use crate::files::users::resolve_owner;
use crate::files::{Attributes, Changes, Data, DiskTree, Entry, Kind};
use crate::step::{Files, StepRun};
use target::Target;
pub use target::describe_missing;

/// A source of COPY or ADD, fetched if it is remote, so that its cache key can be computed.
enum Input<'s, 'a> {
    Path { pattern: &'s str, unpack: bool },
    Heredoc { name: &'s str, content: &'s str },
    Download { name: String, record: Lease<'a>, unpack: bool },
    Git(Context<'a>),
}

pub fn copy<'a>(step: &StepRun<'_, 'a>, copy: &Copy) -> Result<Lease<'a>> {
    let build = step.build;
    let has_paths = copy.sources.iter().any(|source| matches!(source, CopySource::Path { .. }));
    let files = if has_paths { Files::of(build, &copy.from)? } else { Files::Layers(Default::default()) };
    let inputs: Vec<Input> =
        copy.sources.iter().map(|source| Input::fetch(step, source)).collect::<Result<_>>()?;
    let key = Key::of(&(step.position_key(), files.key(), inputs.iter().map(Input::key).collect::<Vec<_>>()));
    if let Some(layer) = build.cache.find(&key).filter(|_| !step.no_cache) {
        return Ok(layer);
    }

    let source = files.open(build)?;
    let lower = step.rootfs.mount(build.cache)?;
    let owner = copy.chown.as_ref().map(|owner| resolve_owner(build.cache, &lower, owner)).transpose()?;
    let mut target =
        Target::new(step, copy, Changes::new(&lower, Attributes { owner, chmod: copy.chmod.as_ref() }))?;
    let mut downloads = Vec::new();
    for input in &inputs {
        match input {
            Input::Path { pattern, unpack } => target.add_pattern(&*source, pattern, *unpack)?,
            Input::Git(context) => target.add_pattern(&*context.open()?, ".", false)?,
            Input::Heredoc { name, content } => {
                if content.starts_with("#!") && content.contains("\r\n") {
                    step.progress
                        .warn("this script has CRLF line endings; save the Dockerfile with LF".to_owned());
                }
                let kind = Kind::File {
                    data: Data::Inline((*content).into()),
                    size: content.len() as u64,
                    inode: None,
                };
                target.add_file(Path::new(name), Entry::new(kind, 0o644), false)?;
            }
            Input::Download { name, record, unpack } => {
                let tree = DiskTree::open(&record.directory())?;
                target.add_file(Path::new(name), remote::downloaded_file(&tree)?, *unpack)?;
                downloads.push(tree);
            }
        }
    }
    target.warn_about_overwrites();
    find_or_create_layer(step, &target.changes, key, copy.link)
}

pub fn create_workdir<'a>(step: &StepRun<'_, 'a>, path: &str, user: &str) -> Result<Lease<'a>> {
    let cache = step.build.cache;
    let key = step.position_key();
    if let Some(layer) = cache.find(&key).filter(|_| !step.no_cache) {
        return Ok(layer);
    }
    let lower = step.rootfs.mount(step.build.cache)?;
    let mut changes = Changes::default();
    if let Some((_, existing)) = crate::files::follow_symlinks(&lower, Path::new(path))? {
        ensure!(existing.is_directory(), "`{path}` exists and is not a directory");
    } else {
        changes = Changes::new(
            &lower,
            Attributes { owner: Some(resolve_owner(cache, &lower, user)?), chmod: None },
        );
        changes.create_directories(Path::new(path))?;
    }
    find_or_create_layer(step, &changes, key, false)
}

/// Finds or creates the cached layer with these changes. With `is_linked` (`--link`), a layer that was built on
/// different parent layers is reused too.
fn find_or_create_layer<'a>(
    step: &StepRun<'_, 'a>,
    changes: &Changes,
    source_key: Key,
    is_linked: bool,
) -> Result<Lease<'a>> {
    let cache = step.build.cache;
    let session = step.build.session;
    let content_key = Key::of(&((!is_linked).then_some(&step.rootfs.layers_key), changes.content_key()?));
    // With `--no-cache`, reuse a layer only if its modification times match too, because tools such as make compare
    // them.
    let times: Vec<_> = changes.entries().map(|(_, entry)| entry.modified.map(|time| time.tv_sec)).collect();
    let exact_key = Key::of(&(&content_key, times));
    let _lock = step.lock(&content_key)?;
    let cached = cache.find(if step.no_cache { &exact_key } else { &content_key });
    if cached.is_none() || step.no_cache {
        step.progress.start(step.miss_reason(true));
    }
    let mut keys = vec![source_key, content_key, step.position_key()];
    let layer = match cached {
        Some(layer) => layer,
        None => {
            keys.push(exact_key);
            cache.insert(
                &changes.write(cache, &|| session.check_canceled())?,
                step.title,
                &step.definition,
            )?
        }
    };
    layer.add_keys(&keys);
    Ok(layer)
}

impl<'s, 'a> Input<'s, 'a> {
    fn fetch(step: &StepRun<'_, 'a>, source: &'s CopySource) -> Result<Self> {
        Ok(match source {
            CopySource::Path { pattern, unpack } => Self::Path { pattern, unpack: *unpack },
            CopySource::Heredoc { name, content } => Self::Heredoc { name, content },
            CopySource::Url { url, checksum, unpack } => Self::Download {
                name: remote::file_name(url),
                record: remote::download(step, url, checksum.as_deref())?,
                unpack: *unpack,
            },
            CopySource::Git { url, checksum, keep_git_dir } => {
                Self::Git(remote::check_out(step, url, checksum.as_deref(), *keep_git_dir)?)
            }
        })
    }

    /// The cache key of a remote source's contents, which the instruction alone does not determine. Empty for other
    /// sources.
    fn key(&self) -> Key {
        match self {
            Self::Path { .. } | Self::Heredoc { .. } => Key::default(),
            Self::Download { record, .. } => Key::of(&record.id),
            Self::Git(context) => context.key.clone(),
        }
    }
}
