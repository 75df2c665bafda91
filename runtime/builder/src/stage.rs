//! Runs the steps of a stage, each of which adds a layer to its root file system.

use std::sync::Arc;

use anyhow::{Result, ensure};
use rswarm_dockerfile::{Copy, CopySource, Operation, Stage, Step};

use crate::build::Build;
use crate::cache::Key;
use crate::progress::Progress;
use crate::rootfs::Rootfs;
use crate::step::{Files, StepRun};
use crate::{copy, run};

/// The maximum number of layers. More would not fit into the overlayfs mount options of kernels before 6.8.
const LAYERS_MAX: usize = 200;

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
