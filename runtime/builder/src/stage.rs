//! Runs the steps of a stage, each of which adds a layer to its root file system.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rswarm_dockerfile::{Copy, CopySource, ImageName, Operation, Source, Stage, Step};

use crate::build::Build;
use crate::cache::{Key, Lease};
use crate::context::Context;
use crate::files::{DiskTree, Tree};
use crate::progress::Progress;
use crate::{copy, run};

/// The maximum number of layers. More would not fit into the overlayfs mount options of kernels before 6.8.
const LAYERS_MAX: usize = 200;

/// The files of a stage after some of its steps.
#[derive(Clone, Default)]
pub struct Rootfs<'a> {
    pub base: Option<ImageName>,
    /// The history entry and the layer of each step since the base image.
    pub steps: Vec<(String, Option<Arc<Lease<'a>>>)>,
    /// The cache key of this stack of layers.
    pub layers_key: Key,
    /// The cache key of the layers and of all inputs that produced them. It also changes for a step that only fills a
    /// cache mount and adds no layer, so that later commands run again.
    pub inputs_key: Key,
    /// The layers, topmost first.
    directories: Vec<PathBuf>,
}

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

pub fn run<'a>(build: &Build<'a>, stage: &Stage) -> Result<Rootfs<'a>> {
    let (mut rootfs, first) = match Files::of(build, &stage.base)? {
        Files::Layers(rootfs) => (rootfs, None),
        Files::Context(_) => (Rootfs::default(), Some(copy_base(stage))),
    };
    let steps = || first.iter().chain(&stage.steps);
    let prefix = if build.plan.stages.len() > 1 { format!("{} ", stage.name) } else { String::new() };
    // As in Docker, FROM is the first step.
    let mut number = 1;
    let count = 1 + steps().filter(|step| step.operation.is_some()).count();
    for step in steps() {
        let Some(operation) = &step.operation else {
            rootfs.steps.push((step.created_by.clone(), None));
            continue;
        };
        number += 1;
        let name = format!("[{prefix}{number}/{count}] {}", step.title);
        let (layer, inputs) = Progress::track(build.session, name, step.lines, |progress| {
            ensure!(
                rootfs.directories.len() < LAYERS_MAX,
                "an image can have at most {LAYERS_MAX} layers: combine some steps"
            );
            let definition = Key::of(operation);
            let no_cache = stage.no_cache || build.settings.request.no_cache;
            let step = StepRun { build, rootfs: &rootfs, progress, title: &step.title, definition, no_cache };
            match operation {
                Operation::Run(run) => run::run(&step, run),
                Operation::Copy(copy) => Ok((copy::copy(&step, copy)?, Key::default())),
                Operation::Workdir { path, user } => {
                    Ok((copy::create_workdir(&step, path, user)?, Key::default()))
                }
            }
        })?;
        rootfs.inputs_key = Key::of(&(&rootfs.inputs_key, &layer.id, inputs));
        if !layer.record().is_empty {
            rootfs.layers_key = Key::of(&(&rootfs.layers_key, &layer.id));
            rootfs.directories.insert(0, layer.directory());
        }
        rootfs.steps.push((step.created_by.clone(), Some(Arc::new(layer))));
    }
    Ok(rootfs)
}

/// The implicit `COPY . /` step of a stage whose base is a named build context instead of an image.
fn copy_base(stage: &Stage) -> Step {
    let copy = Copy {
        from: stage.base.clone(),
        sources: vec![CopySource::Path { pattern: ".".into(), unpack: false }],
        destination: "/".into(),
        chown: None,
        chmod: None,
        link: false,
        parents: false,
        excludes: Vec::new(),
    };
    let title = "COPY . /".to_owned();
    Step { lines: stage.lines, created_by: title.clone(), title, operation: Some(Operation::Copy(copy)) }
}

impl Rootfs<'_> {
    /// The directories for overlayfs, topmost first: at least one, and none twice.
    pub fn lower_dirs(&self, build: &Build) -> Vec<PathBuf> {
        let mut seen = BTreeSet::new();
        let unique = self.directories.iter().filter(|directory| seen.insert(*directory)).cloned();
        unique.chain(self.directories.is_empty().then(|| build.cache.empty_directory())).collect()
    }

    pub fn mount(&self, build: &Build) -> Result<DiskTree> {
        DiskTree::mount(&self.lower_dirs(build), build.cache.directory())
    }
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
            Self::Layers(rootfs) => Ok(Arc::new(rootfs.mount(build)?)),
        }
    }
}
