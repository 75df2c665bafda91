//! Saves and restores the images in a cluster backup. An image of a current or earlier service revision is included
//! unless a registry confirms that it has the image.

use super::staging::Staging;
use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, stream};
use rswarm_base::background::spawn_blocking;
use rswarm_base::blobs::parse_reference;
use rswarm_base::host::HostServices;
use rswarm_base::registry_credentials;
use rswarm_containers::image::{Digest, Error, Platform, Reference, Store};
use rswarm_control::rules::images::{RetainedImage, retained_images};
use rswarm_control::state::State;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

const BLOBS_DIR: &str = "images";
const LIST_FILE: &str = "images.json";
const LIST_BYTES_MAX: u64 = 16 << 20;
const CONCURRENT_LOOKUPS: usize = 16;

#[derive(Serialize, Deserialize)]
struct SavedImage {
    reference: Reference,
    manifest: Digest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
}

/// Adds the images to a backup. Returns an error for each image that is in use and could not be added.
pub(super) async fn export(host: &HostServices, state: &State, staging: &Staging) -> Result<Vec<String>> {
    let mut saved = Vec::new();
    let mut errors = Vec::new();
    staging.blocking(|directory| Ok(fs::create_dir(directory.join(BLOBS_DIR))?)).await?;
    for (image, reference) in not_in_registries(host, state, retained_images(state)).await {
        // Save older images by digest only, so that after a restore the tag points to the image that services currently
        // use.
        let reference = match reference.digest() {
            Some(digest) if !image.is_newest => reference.with_digest_only(digest.clone()),
            _ => reference,
        };
        match export_one(host, &host.images.in_namespace(image.namespace.as_deref()), &reference, staging)
            .await
        {
            Ok(manifest) => saved.push(SavedImage { reference, manifest, namespace: image.namespace }),
            Err(_) if image.last_requested_at.is_none() => {}
            Err(error) => errors.push(format!("the backup lacks {}: {error:#}", describe(&image))),
        }
    }
    staging
        .blocking(move |directory| Ok(fs::write(directory.join(LIST_FILE), serde_json::to_vec(&saved)?)?))
        .await?;
    Ok(errors)
}

async fn export_one(
    host: &HostServices,
    images: &Store,
    reference: &Reference,
    staging: &Staging,
) -> Result<Digest> {
    let export = || {
        let images = images.clone();
        let reference = reference.clone();
        staging.blocking(move |directory| Ok(images.export_blobs(&reference, &directory.join(BLOBS_DIR))))
    };
    match export().await? {
        // Copy the image from another node and retry, because it may not have been replicated to this manager yet.
        Err(Error::NotFound(_)) if reference.digest().is_some() => {
            let copied = images.pull_from_peers(&Platform::host(), reference, &host.registries, drop).await;
            copied.context("cannot get the image from a registry or a node")?;
            Ok(export().await??)
        }
        exported => Ok(exported?),
    }
}

/// Loads the images of a backup, if it has any. Blocks.
pub(super) fn import(images: &Store, directory: &Path) -> Result<()> {
    let list = match File::open(directory.join(LIST_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        list => io::BufReader::new(list?.take(LIST_BYTES_MAX)),
    };
    let saved: Vec<SavedImage> = serde_json::from_reader(list).context("the list of images is invalid")?;
    saved.iter().try_for_each(|image| {
        let images = images.in_namespace(image.namespace.as_deref());
        let imported = images.import_blobs(&image.reference, &image.manifest, &directory.join(BLOBS_DIR));
        imported.with_context(|| format!("cannot load image {}", image.reference.familiar_string()))
    })
}

/// Describes the images in use that neither this machine nor a registry has.
pub(super) async fn describe_missing(host: &HostServices, state: &State) -> Result<Vec<String>> {
    let mut images = retained_images(state);
    images.retain(|image| image.last_requested_at.is_some());
    let store = host.images.clone();
    let images = spawn_blocking(move || {
        images.retain(|image| {
            let store = store.in_namespace(image.namespace.as_deref());
            parse_reference(image).is_some_and(|reference| !store.has_image(&reference).unwrap_or(false))
        });
        images
    })
    .await?;
    let missing = not_in_registries(host, state, images).await;
    let line = |(image, _): &(RetainedImage, Reference)| {
        format!("{}: no reachable registry has it; load it, or build and deploy it again", describe(image))
    };
    Ok(missing.iter().map(line).collect())
}

async fn not_in_registries(
    host: &HostServices,
    state: &State,
    images: Vec<RetainedImage>,
) -> Vec<(RetainedImage, Reference)> {
    let lookups = images.into_iter().map(|image| async move {
        let reference = parse_reference(&image)?;
        let registries = registry_credentials::with_stored_credentials(
            &host.registries,
            reference.registry(),
            state,
            image.namespace.as_deref(),
        );
        let resolved = host.images.resolve_remote(&reference, &registries).await;
        let is_there =
            resolved.is_ok_and(|resolved| reference.digest().is_none_or(|digest| *digest == resolved.digest));
        (!is_there).then_some((image, reference))
    });
    let results: Vec<_> = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).collect().await;
    results.into_iter().flatten().collect()
}

fn describe(image: &RetainedImage) -> String {
    format!("image {} of {}", image.name, image.services.iter().cloned().collect::<Vec<_>>().join(", "))
}
