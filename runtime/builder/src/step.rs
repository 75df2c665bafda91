//! What every kind of step works with: its place in the cache, and the files that it reads.

use std::sync::Arc;

use anyhow::Result;
use rswarm_dockerfile::Source;

use crate::build::Build;
use crate::cache::Key;
use crate::context::Context;
use crate::files::Tree;
use crate::progress::Progress;
use crate::rootfs::Rootfs;

/// A step that is being carried out.
pub struct StepRun<'s, 'a> {
    pub build: &'s Build<'a>,
    pub rootfs: &'s Rootfs<'a>,
    pub progress: &'s Progress<'s>,
    pub title: &'s str,
    /// The hash of the step's operation, excluding the files that it reads.
    pub definition: Key,
    pub no_cache: bool,
}

/// The files of a [`Source`].
pub enum Files<'s, 'a> {
    Context(&'s Context<'a>),
    Layers(Rootfs<'a>),
}

impl StepRun<'_, '_> {
    /// The cache key of this operation on top of the current layers, regardless of the files that it reads.
    pub fn position_key(&self) -> Key {
        Key::of(&("position", &self.rootfs.layers_key, &self.definition))
    }

    /// Why the cache has no result for this step.
    pub fn miss_reason(&self, reads_files: bool) -> &'static str {
        let cache = self.build.cache;
        let position = self.position_key();
        if self.no_cache {
            "--no-cache"
        } else if cache.any(|record| record.keys.contains(&position)) {
            if reads_files { "its files changed" } else { "its network or an earlier input changed" }
        } else if cache.any(|record| record.definition == self.definition) {
            "an earlier step changed"
        } else if cache.any(|record| record.description == self.title) {
            "its variables or options changed"
        } else {
            ""
        }
    }

    /// Waits while another build works on `key`, so that its result can be reused.
    pub fn lock(&self, key: &Key) -> Result<tokio::sync::OwnedRwLockWriteGuard<()>> {
        let lock = self.build.cache.lock_for(key);
        lock.clone().try_write_owned().or_else(|_| {
            self.progress.report_waiting("waiting for an identical step");
            self.build.session.wait(lock.write_owned())
        })
    }
}

impl<'s, 'a> Files<'s, 'a> {
    /// Returns the files of a source. If the source is a stage, waits for that stage to finish.
    pub fn of(build: &'s Build<'a>, source: &Source) -> Result<Self> {
        Ok(match source {
            Source::Scratch => Self::Layers(Rootfs::default()),
            Source::Context(name) => Self::Context(&build.contexts[name]),
            Source::Stage(index) => Self::Layers(build.stage(*index)?.clone()),
            Source::Image(name) => {
                let image = &build.images[name];
                let key = Key::of(&image.image.layers);
                let directories = image.directories.clone();
                let base = Some(name.clone());
                Self::Layers(Rootfs {
                    base,
                    steps: Vec::new(),
                    layers_key: key.clone(),
                    inputs_key: key,
                    directories,
                })
            }
        })
    }

    /// A cache key that covers all the files, and is available without reading them.
    pub fn key(&self) -> &Key {
        match self {
            Self::Context(context) => &context.key,
            Self::Layers(rootfs) => &rootfs.layers_key,
        }
    }

    /// Uploads the build context or mounts the layers, and returns a tree from which the files can be read.
    pub fn open(&self, build: &Build) -> Result<Arc<dyn Tree>> {
        match self {
            Self::Context(context) => context.open(),
            Self::Layers(rootfs) => Ok(Arc::new(rootfs.mount(build.cache)?)),
        }
    }
}
