//! Validates a project without a cluster.

use anyhow::{Context as _, Result};
use rswarm_control::admission::{EmptyCluster, FileObjectSpec};
use rswarm_control::model::{ComposeProject, FileObjectKind, Mount};
use rswarm_formats::draft::FileObjectDraft;
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::{DeployMode, to_declared_set};
use std::sync::Arc;

/// Checks that an empty cluster would accept the declared objects, deployed with either `up` or `stack deploy`.
pub fn validate(name: &str, mut declared: Declared) -> Result<()> {
    let mut cluster = EmptyCluster::new()?;
    let mut file_objects = Vec::new();
    for (kind, name) in &declared.external {
        if let Some(kind) =
            [FileObjectKind::Secret, FileObjectKind::Config].into_iter().find(|it| it.word() == *kind)
        {
            cluster.add_file_object(kind, name)?;
        }
    }
    for FileObjectDraft { kind, name, labels, template, bytes } in std::mem::take(&mut declared.file_objects)
    {
        let payload = cluster.add_payload(bytes).with_context(|| format!("{kind} {name}"))?;
        file_objects.push(FileObjectSpec { kind, name, labels, template, payload });
    }
    let tasks = declared.services.values_mut().map(|service| Arc::make_mut(&mut service.spec.task));
    for mount in tasks.flat_map(|task| &mut task.containers).flat_map(|container| &mut container.mounts) {
        // Use a placeholder digest, because validation does not read the files of relative bind mounts.
        if let Mount::Volume { upload: Some(upload), .. } = mount {
            upload.digest = "0".repeat(64);
        }
    }
    let check = |compose| {
        let mut set = to_declared_set(
            name,
            String::new(),
            declared.clone(),
            DeployMode { compose_project: compose, ..DeployMode::default() },
        );
        set.file_objects.clone_from(&file_objects);
        cluster.check(set)
    };
    check(None).or_else(|_| check(Some(ComposeProject::default()))).context("a deployment would be rejected")
}
