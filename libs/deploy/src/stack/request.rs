//! Builds a single request from all objects that the Compose files declare.

use crate::{Client, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::list_cluster_volumes_response::Listed;
use rswarm_control::admission::FileObjectSpec;
use rswarm_control::model::{FileObject, FileObjectKind, HOST_NETWORK};
use rswarm_formats::draft::FileObjectDraft;
use rswarm_formats::files::Declared;
use rswarm_formats::files::repository::ErrorKind;
use rswarm_formats::files::set::{DeployMode, to_declared_set};
use std::collections::BTreeSet;
use tonic::Code;

/// When image names are resolved to digests.
#[derive(Clone, Copy, Debug)]
pub enum ResolveImage {
    /// On every deployment.
    Always,
    /// Only for images that changed in the file.
    Changed,
    /// Never; each node resolves the image itself.
    Never,
}

/// Builds a request for all declared objects. The data of secrets and configs is uploaded first, and the request only
/// refers to it.
pub async fn request(
    client: &mut Client,
    owner: &str,
    origin: String,
    mut declared: Declared,
    mode: DeployMode,
    resolve_image: ResolveImage,
) -> Result<pb::DeclaredSet> {
    check_external(client, &declared.external).await?;
    let mut file_objects = Vec::new();
    for FileObjectDraft { kind, name, labels, template, bytes } in std::mem::take(&mut declared.file_objects)
    {
        let payload = client.add_payload(bytes.0.to_vec().into()).await;
        let payload = payload.with_context(|| format!("cannot send {kind} {name}"))?;
        let spec = FileObjectSpec { kind, name, labels, template, ..FileObjectSpec::default() };
        file_objects.push(pb::CreateFileObjectRequest { payload, ..(&spec).into() });
    }
    let set = to_declared_set(owner, origin, declared, mode);
    let resolve_image = match resolve_image {
        ResolveImage::Always => pb::declared_set::ResolveImage::Unspecified,
        ResolveImage::Changed => pb::declared_set::ResolveImage::Changed,
        ResolveImage::Never => pb::declared_set::ResolveImage::Never,
    };
    Ok(pb::DeclaredSet {
        file_objects,
        author: crate::change_author(),
        resolve_image: resolve_image.into(),
        supports_schedules: true,
        ..(&set).into()
    })
}

/// Checks that the external objects exist in the cluster.
pub(super) async fn check_external(
    client: &mut Client,
    external: &BTreeSet<(&'static str, String)>,
) -> Result<()> {
    let kinds: BTreeSet<&str> = external.iter().map(|(kind, _)| *kind).collect();
    let mut existing = BTreeSet::from([("network", HOST_NETWORK.to_owned())]);
    for kind in kinds {
        let (names, ids): (Vec<String>, Vec<String>) = match kind {
            "network" => {
                client.networks(&[]).await?.into_iter().map(|network| (network.name, network.id)).collect()
            }
            "secret" => list_names_and_ids(client, FileObjectKind::Secret).await?,
            "config" => list_names_and_ids(client, FileObjectKind::Config).await?,
            "volume" => (list_existing_volumes(client, external).await?, Vec::new()),
            _ => continue,
        };
        // ID prefixes are not accepted, because the name of a missing secret, such as `2fa`, could match another's ID.
        existing.extend(names.into_iter().chain(ids).map(|name| (kind, name)));
    }
    match missing_external_failure(external, &existing) {
        Some(failure) => Err(failure.with_kind(ErrorKind::MissingExternal).into()),
        None => Ok(()),
    }
}

/// Lists the volumes that can be used as `external`: those with data on a current node, or on a node that has left the
/// cluster.
async fn list_existing_volumes(
    client: &mut Client,
    external: &BTreeSet<(&'static str, String)>,
) -> Result<Vec<String>> {
    let required = external.iter().filter(|(kind, _)| *kind == "volume").map(|(_, name)| name.clone());
    let listed = match client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await {
        // Assume that the volumes exist, because the cluster's volume list is incomplete until all managers are
        // upgraded.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) => {
            return Ok(required.collect());
        }
        listed => listed.into_message()?.volumes,
    };
    let has_data =
        |it: &Listed| !it.copies.is_empty() || it.volume.as_ref().is_some_and(|it| it.generation != 0);
    let existing = listed.into_iter().filter(has_data).map(|listed| listed.name);
    // Also list local volumes, because this node may not have reported a new volume to the managers yet.
    let local = client.local.list_volumes(pb::ListVolumesRequest::default()).await.into_message()?.volumes;
    Ok(existing
        .chain(local.into_iter().map(|it| it.name))
        .chain(required.filter(|name| name.contains("{{")))
        .collect())
}

async fn list_names_and_ids(client: &mut Client, kind: FileObjectKind) -> Result<(Vec<String>, Vec<String>)> {
    Ok(client
        .fetch_file_objects::<FileObject>(kind.into(), &[], false)
        .await?
        .into_iter()
        .map(|(file_object, _)| (file_object.name, file_object.id.to_string()))
        .collect())
}

/// The error for missing external objects. It includes the commands that create them.
fn missing_external_failure(
    external: &BTreeSet<(&str, String)>,
    existing: &BTreeSet<(&str, String)>,
) -> Option<Failure> {
    let absent = external
        .difference(existing)
        .filter(|(kind, _)| ["network", "secret", "config", "volume"].contains(kind));
    let mut objects = Vec::new();
    let mut commands = Vec::new();
    for (kind, name) in absent {
        let file = match *kind {
            "network" => String::new(),
            "volume" => format!("` or `rswarm volume import {name} SOURCE"),
            _ => " FILE".to_owned(),
        };
        objects.push(format!("{kind} {name}"));
        commands.push(format!("`rswarm {kind} create {name}{file}`"));
    }
    let failure = || Failure::general(format!("external objects not found: {}", objects.join(", ")));
    (!objects.is_empty()).then(|| failure().with_help(format!("create them first: {}", commands.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_objects_are_listed_with_the_commands_that_create_them() {
        let objects = |all: &[(&'static str, &str)]| -> BTreeSet<(&'static str, String)> {
            all.iter().map(|(kind, name)| (*kind, (*name).to_owned())).collect()
        };
        let external =
            objects(&[("network", "proxy"), ("secret", "key"), ("volume", "data"), ("config", "nginx")]);
        let known = objects(&[("config", "nginx"), ("config", "proxy")]);
        let error = missing_external_failure(&external, &known).expect("three are absent");
        expect_test::expect![[r#"
            external objects not found: network proxy, secret key, volume data
              help: create them first: `rswarm network create proxy`, `rswarm secret create key FILE`, `rswarm volume create data` or `rswarm volume import data SOURCE`
        "#]]
        .assert_eq(&crate::failure::describe_error(&error.into()));
        assert!(missing_external_failure(&external, &external).is_none());
    }
}
