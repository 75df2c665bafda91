//! Validates a project without a cluster.

use anyhow::{Context as _, Result};
use rswarm_control::admission::{ContentSpec, EmptyCluster};
use rswarm_control::model::{ComposeProject, ContentKind, Mount};
use rswarm_formats::draft::ContentDraft;
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::{DeployMode, to_declared_set};
use std::sync::Arc;

/// Checks that an empty cluster would accept the declared objects, deployed with either `up` or `stack deploy`.
pub fn validate(name: &str, mut declared: Declared) -> Result<()> {
    let mut cluster = EmptyCluster::new()?;
    let mut contents = Vec::new();
    for (kind, name) in &declared.external {
        if let Some(kind) =
            [ContentKind::Secret, ContentKind::Config].into_iter().find(|it| it.word() == *kind)
        {
            cluster.add_content(kind, name)?;
        }
    }
    for ContentDraft { kind, name, labels, template, bytes } in std::mem::take(&mut declared.contents) {
        let payload = cluster.add_payload(bytes).with_context(|| format!("{kind} {name}"))?;
        contents.push(ContentSpec { kind, name, labels, template, payload });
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
        set.contents.clone_from(&contents);
        cluster.check(set)
    };
    check(None).or_else(|_| check(Some(ComposeProject::default()))).context("a deployment would be rejected")
}
