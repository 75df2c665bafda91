//! Copies the edits of mounted files for services that restart, as a bind mount would show them under Compose. Nothing
//! else in the Compose files is applied.

use super::deployed::DeployedState;
use super::source::ProjectSource;
use super::upload::Uploader;
use super::{Frontend, ResolveImage, request};
use crate::{Client, IntoMessage, Warning, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::{Mount, ServiceSpec, TaskSpec, Upload};
use rswarm_formats::draft::FileObjectDraft;
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::DeployMode;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// The new uploads, by the name of their volume (empty for an immutable copy) and their path.
#[derive(Default)]
pub struct Uploads(BTreeMap<(String, String), Upload>);

impl Uploads {
    /// Makes a spec mount the new uploads. Returns the paths that this changes.
    pub fn apply_to(&self, spec: &mut ServiceSpec) -> Vec<String> {
        let mut changed = Vec::new();
        let containers = &mut Arc::make_mut(&mut spec.task).containers;
        for mount in containers.iter_mut().flat_map(|container| &mut container.mounts) {
            let Mount::Volume { source, upload, .. } = mount else { continue };
            let found = self.0.iter().find(|((volume, path), _)| {
                volume == source && upload.as_ref().map_or(!volume.is_empty(), |old| old.path == *path)
            });
            if let Some((_, new)) = found
                && upload.as_ref().is_none_or(|old| old.digest != new.digest)
            {
                changed.push(new.path.clone());
                *upload = Some(new.clone());
            }
        }
        changed
    }
}

/// The edits of the files that some services mount.
pub struct Edits {
    /// The directories and writable files, which the managers already have.
    pub uploads: Uploads,
    /// The files that are stored as configs and secrets, changed or not.
    file_objects: Vec<FileObjectDraft>,
    stack: String,
    origin: String,
}

impl Edits {
    /// Uploads what the deployed `specs` of a stack mount from its project. Changes no service.
    pub async fn upload(
        frontend: &mut dyn Frontend,
        mut source: ProjectSource,
        stack: &str,
        specs: &[&ServiceSpec],
    ) -> Result<Self> {
        let mut client = frontend.connect().await?;
        let deployed = DeployedState::find(&mut client, stack, &source.read(stack)?, false).await?;
        source.set_existing(deployed.existing_objects.clone());
        let declared = source.read(stack)?;

        let mut paths = BTreeMap::new();
        let mut file_objects = Vec::new();
        for spec in specs {
            let current = declared.services.get(&spec.name).map(|service| &service.spec.task);
            for mount in spec.task.mounts() {
                // An upload leaves out nested volumes, and has mount points for them.
                let unchanged =
                    current.filter(|task| targets_below(task, mount) == targets_below(&spec.task, mount));
                let mut counterparts = unchanged.into_iter().flat_map(|task| task.mounts());
                match counterparts.find_map(|counterpart| same_source(mount, counterpart)) {
                    Some(path) => paths.extend(declared.paths.get_key_value(path)),
                    None if mount.upload().is_some() => frontend.warn(not_refreshed(spec, mount.target()))?,
                    None => {}
                }
            }
            for file in spec.task.file_references() {
                let is_mounted =
                    current.is_some_and(|task| task.file_references().any(|other| other.name == file.name));
                if is_mounted {
                    file_objects.push(&file.name);
                } else if deployed.existing_objects.file_objects.get(&file.name) == Some(&true) {
                    frontend.warn(not_refreshed(spec, &file.target))?;
                }
            }
        }

        let mut uploads = Uploads::default();
        let mut uploader =
            Uploader { frontend, client: &mut client, deployed, on_conflict: None, is_sync: false, bytes: 0 };
        for (path, mounted) in paths {
            let key = (mounted.volume.clone().unwrap_or_default(), path.clone());
            let newest = uploader.deployed.uploads.get(&key).cloned();
            let upload = uploader.upload(source.base_directory(), path, mounted).await;
            let Some(mut upload) = upload.with_context(|| format!("cannot upload {path}"))? else { continue };
            // A volume follows the upload with the highest number, which the managers assign only in a deployment.
            if let Some(newest) = newest.filter(|_| mounted.volume.is_some()) {
                upload.sequence = newest.sequence.saturating_add((newest.digest != upload.digest).into());
            }
            uploads.0.insert(key, upload);
        }

        let is_edit = |file_object: &&FileObjectDraft| {
            file_objects.contains(&&file_object.name) && source.is_file_content(&file_object.bytes.0)
        };
        let file_objects = declared.file_objects.iter().filter(is_edit).cloned().collect();
        Ok(Self { uploads, file_objects, stack: stack.to_owned(), origin: source.format_file_names() })
    }

    /// Deploys the configs and secrets. Unlike `config update`, this leaves their files in charge of them. Only an
    /// edit creates a release.
    pub async fn deploy_file_objects(&self, client: &mut Client) -> Result<pb::ApplySetResponse> {
        if self.file_objects.is_empty() {
            return Ok(Default::default());
        }
        let declared = Declared { file_objects: self.file_objects.clone(), ..Declared::default() };
        let set = request(
            client,
            &self.stack,
            self.origin.clone(),
            declared,
            DeployMode::default(),
            ResolveImage::Never,
        )
        .await?;
        Ok(client.control.apply_set(set).await.into_message()?)
    }
}

/// The local path behind a deployed mount, if the files still declare that mount.
pub(super) fn same_source<'a>(deployed: &Mount, declared: &'a Mount) -> Option<&'a String> {
    let Mount::Volume { source, upload: old, .. } = deployed else { return None };
    let (volume, new) = declared.upload()?;
    // The volume of a path that was absent has no upload.
    let is_same_path =
        old.as_ref().map_or(!volume.is_empty(), |old| old.path == new.path && old.is_file == new.is_file);
    (source == volume && is_same_path && deployed.target() == declared.target()).then_some(&new.path)
}

fn targets_below<'a>(task: &'a TaskSpec, outer: &Mount) -> BTreeSet<&'a str> {
    task.mounts().map(Mount::target).filter(|target| Path::new(target).starts_with(outer.target())).collect()
}

fn not_refreshed(spec: &ServiceSpec, target: &str) -> Warning {
    Warning::MountNotRefreshed { service: spec.name.clone(), target: target.to_owned() }
}
