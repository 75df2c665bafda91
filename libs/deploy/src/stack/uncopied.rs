//! Finds the local edits that a running container does not have, although a bind mount would show them.

use super::deployed::DeployedState;
use super::refresh::same_source;
use super::scan::find_edit;
use super::source::ProjectSource;
use crate::{Client, IntoMessage as _, Warning, pb};
use anyhow::Result;
use rswarm_control::model::{FileObject, FileObjectKind, Mount, Service};
use rswarm_formats::files::Declared;
use rswarm_system::manifest::Manifest;

/// Covers the time between the scan of a path and its deployment, and the difference between two clocks.
const MARGIN_MS: u64 = 3_600_000;

/// Warns about the directories, files and configs that differ from what `service` has mounted. Secrets cannot be
/// compared, and deleted files are not noticed.
pub async fn uncopied_edits(
    client: &mut Client,
    mut source: ProjectSource,
    project: &str,
    service: &Service,
) -> Result<Option<Warning>> {
    let deployed = DeployedState::find(client, project, &source.read(project)?, false).await?;
    source.set_existing(deployed.existing_objects);
    let declared = source.read(project)?;

    let mut targets = edited_configs(client, &source, &declared, service).await?;
    for mount in service.spec.task.mounts() {
        targets.extend(edited_file(client, &source, &declared, service, mount).await?);
    }

    Ok((!targets.is_empty()).then(|| Warning::EditsNotCopied { service: service.spec.name.clone(), targets }))
}

/// The container's path of an edited file in a mount.
async fn edited_file(
    client: &mut Client,
    source: &ProjectSource,
    declared: &Declared,
    service: &Service,
    mount: &Mount,
) -> Result<Option<String>> {
    let current = declared.services.get(&service.spec.name);
    let mut counterparts = current.into_iter().flat_map(|service| service.spec.task.mounts());
    let path = counterparts.find_map(|counterpart| same_source(mount, counterpart));
    let Some((path, mounted)) = path.and_then(|path| declared.paths.get_key_value(path)) else {
        return Ok(None);
    };

    let deployed = match mount.upload() {
        Some((_, upload)) => {
            let name = pb::UploadName { digest: upload.digest.clone() };
            Manifest::decode(&client.uploads.get_manifest(name).await.into_message()?.manifest)?
        }
        None => Manifest::default(),
    };
    // A path without an upload was absent, or was imported.
    let margin_ms = if mount.upload().is_some() { MARGIN_MS } else { 0 };
    let since_ms = service.spec_since.0.saturating_sub(margin_ms);
    let edit = find_edit(source.base_directory(), path, &mounted.mount_points, &deployed, since_ms);

    let target = mount.target().trim_end_matches('/');
    Ok(edit.map(|name| if name.is_empty() { target.to_owned() } else { format!("{target}/{name}") }))
}

/// The container's paths of the configs whose files have other contents.
async fn edited_configs(
    client: &mut Client,
    source: &ProjectSource,
    declared: &Declared,
    service: &Service,
) -> Result<Vec<String>> {
    let mut targets = Vec::new();
    for file in service.spec.task.containers.iter().flat_map(|container| &container.options.configs) {
        let draft = declared
            .file_objects
            .iter()
            .find(|draft| draft.kind == FileObjectKind::Config && draft.name == file.name)
            .filter(|draft| source.is_file_content(&draft.bytes.0));
        let Some(draft) = draft else { continue };

        let names = std::slice::from_ref(&file.name);
        let stored =
            client.fetch_file_objects::<FileObject>(FileObjectKind::Config.into(), names, true).await?;
        if stored.iter().any(|(_, bytes)| bytes.as_ref().is_some_and(|bytes| bytes[..] != draft.bytes.0[..]))
        {
            targets.push(file.target.clone());
        }
    }
    Ok(targets)
}
