//! Handles requests about this machine's images.

use crate::host::HostServices;
use crate::rpc::{Sink, Stream, stream_from_channel};
use anyhow::{Context, Result};
use rswarm_containers::image::{
    Credentials, Digest, Image, ImageConfig, LayerDetails, Platform, PullProgress, Reference,
    RegistrySettings, is_builtin,
};
use rswarm_containers::rfc3339::parse_nanos;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

/// The progress of a pull or a push.
pub type ProgressStream = Stream<pb::ImageProgress>;

/// All images on this machine.
pub async fn list(host_services: &HostServices) -> Result<Vec<pb::Image>> {
    let store = host_services.images.clone();
    let images = blocking(move || Ok(store.list()?)).await?;
    Ok(images.iter().map(message).collect())
}

fn message(image: &Image) -> pb::Image {
    pb::Image {
        id: image.id.to_string(),
        references: image.references.iter().map(Reference::familiar_string).collect(),
        created_at_ms: image.created.as_deref().and_then(parse_nanos).map_or(0, |nanos| nanos / 1_000_000),
        size_bytes: image.size,
        digest: image.digest.to_string(),
    }
}

/// Returns the details of the named images.
pub async fn inspect(host_services: &HostServices, names: Vec<String>) -> Result<Vec<pb::ImageDetails>> {
    let store = host_services.images.clone();
    blocking(move || {
        let one = |name: &String| {
            let details = store.image_details(name)?;
            let layer = |layer: &LayerDetails| pb::ImageLayer {
                diff_id: layer.diff_id.to_string(),
                blob: layer.blob.as_ref().map(ToString::to_string).unwrap_or_default(),
                size_bytes: layer.size,
            };
            Ok(pb::ImageDetails {
                image: Some(message(&details.image)),
                repo_digests: details.image.repo_digests.iter().map(Reference::familiar_string).collect(),
                layers: details.layers.iter().map(layer).collect(),
                config: details.config.into(),
            })
        };
        names.iter().map(one).collect()
    })
    .await
}

/// Adds a name to an image.
pub async fn tag(host_services: &HostServices, request: pb::TagImageRequest) -> Result<()> {
    let (store, activity) = (host_services.images.clone(), host_services.activity.clone());
    blocking(move || {
        let target: Reference = request.target.parse()?;
        anyhow::ensure!(
            target.digest().is_none(),
            "`{}`: cannot create a tag with a digest reference",
            request.target
        );
        anyhow::ensure!(!is_builtin(&target), "`{}`: this name is reserved for rswarm", request.target);
        let image = store.resolve(&request.source)?;
        store.tag(&image, &target)?;
        activity.record_image_event("tag", &image.id.to_string(), &target.familiar_string());
        Ok(())
    })
    .await
}

/// Removes images that are not needed.
pub async fn prune(
    host_services: &HostServices,
    request: pb::PruneImagesRequest,
) -> Result<pb::PruneImagesResponse> {
    let (store, activity) = (host_services.images.clone(), host_services.activity.clone());
    blocking(move || {
        let unwanted = |image: &Image, config: &ImageConfig| {
            let image_created_ms =
                image.created.as_deref().and_then(parse_nanos).map_or(0, |nanos| nanos / 1_000_000);
            let old = request.before_ms == 0 || image_created_ms < request.before_ms;
            let has = |label: &String| match label.split_once('=') {
                Some((name, value)) => config.labels.get(name).is_some_and(|is| is == value),
                None => config.labels.contains_key(label),
            };
            old && request.labels.iter().all(has) && !request.excluded_labels.iter().any(has)
        };
        let pruned = store.prune_if(request.all, unwanted)?;
        for image in &pruned.images {
            let id = image.id.to_string();
            image
                .references
                .iter()
                .for_each(|name| activity.record_image_event("untag", &id, &name.familiar_string()));
            activity.record_image_event("delete", &id, &id);
        }
        let names = pruned.images.iter().flat_map(|image| &image.references);
        Ok(pb::PruneImagesResponse {
            untagged: names.map(Reference::familiar_string).collect(),
            deleted: pruned.images.iter().map(|image| image.id.to_string()).collect(),
            reclaimed_bytes: pruned.sweep_result.bytes,
            deferred: pruned.sweep_result.is_deferred,
            kept: pruned.retained.iter().map(|(image, services)| in_use_message(image, services)).collect(),
        })
    })
    .await
}

fn in_use_message(image: &Image, services: &[String]) -> String {
    let name =
        image.references.first().map_or_else(|| image.id.short_hex().to_owned(), Reference::familiar_string);
    let verb = if services.len() == 1 { "names" } else { "name" };
    format!("{name}: {} {verb} it, or can roll back to it", services.join(", "))
}

/// The chunks of an archive.
pub type ImageChunks = Stream<pb::ImageChunk>;

/// Writes images to an archive.
pub fn save(host_services: &HostServices, names: Vec<String>) -> ImageChunks {
    let store = host_services.images.clone();
    let (sender, receiver) = mpsc::channel(4);
    // Runs until the archive is complete or the client disconnects.
    crate::background::spawn_blocking(move || {
        let out = std::io::BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(sender.clone()));
        if let Err(error) = store.save(&names, out) {
            let _ = sender.blocking_send(Err(Status::failed_precondition(error.to_string())));
        }
    });
    stream_from_channel(receiver)
}

const CHUNK_BYTES: usize = 256 << 10;

/// A writer that sends its bytes to the client.
struct ChunkWriter(Sink<pb::ImageChunk>);

impl std::io::Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let slice = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let chunk = pb::ImageChunk { data: slice.to_vec().into() };
        match self.0.blocking_send(Ok(chunk)) {
            Ok(()) => Ok(slice.len()),
            Err(_) => Err(std::io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Pulls an image and streams the progress. The last message carries the digest.
pub fn pull(host_services: &HostServices, request: &pb::PullImageRequest) -> Result<ProgressStream> {
    let reference: Reference = request.reference.parse()?;
    let platform = match &*request.platform {
        "" => Platform::host(),
        value => value.parse()?,
    };
    let registries = registry_settings(host_services, &reference, &request.credentials)?;
    let host_services = host_services.clone();
    let (sender, receiver) = mpsc::channel(64);
    crate::background::spawn(async move {
        let existing = host_services.images.resolve(&reference.to_string()).ok();
        let (sizes, steps) = (Mutex::new(BTreeMap::new()), sender.clone());
        // A slow client misses progress updates, but never the last one.
        let report = |progress| {
            for step in to_progress(progress, &sizes, &PULL_STATUSES) {
                let _ = steps.try_send(Ok(step));
            }
        };
        let last = match host_services.images.pull_for(&platform, &reference, &registries, report).await {
            Ok(image) => {
                host_services.activity.record_image_event(
                    "pull",
                    &reference.familiar_string(),
                    &reference.familiar_string(),
                );
                let same = existing.is_some_and(|existing| existing.digest == image.digest);
                let status = if same { "Image is up to date" } else { "Downloaded newer image" };
                Ok(pb::ImageProgress {
                    status: format!("{status} for {}", reference.familiar_string()),
                    digest: image.digest.to_string(),
                    reference: reference.familiar_string(),
                    ..Default::default()
                })
            }
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        };
        let _ = sender.send(last).await;
    });
    Ok(stream_from_channel(receiver))
}

/// Pushes an image to its registry and streams the progress. The last message carries the digest, and the manifest's
/// size as the total.
pub fn push(host_services: &HostServices, request: &pb::PushImageRequest) -> Result<ProgressStream> {
    let reference: Reference = request.reference.parse()?;
    let registries = registry_settings(host_services, &reference, &request.credentials)?;
    let host_services = host_services.clone();
    let (sender, receiver) = mpsc::channel(64);
    crate::background::spawn(async move {
        let (sizes, steps) = (Mutex::new(BTreeMap::new()), sender.clone());
        let report = move |progress| {
            for step in to_progress(progress, &sizes, &PUSH_STATUSES) {
                let _ = steps.try_send(Ok(step));
            }
        };
        let pushed = host_services.images.push(&reference, &registries, report).await;
        let name = reference.familiar_string();
        let last = match pushed.inspect(|_| host_services.activity.record_image_event("push", &name, &name)) {
            Ok(pushed) => Ok(pb::ImageProgress {
                status: "Pushed".into(),
                digest: pushed.digest.to_string(),
                reference: reference.familiar_string(),
                total: pushed.size as u64,
                ..Default::default()
            }),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        };
        let _ = sender.send(last).await;
    });
    Ok(stream_from_channel(receiver))
}

/// The registry settings, with the request's credentials if it has any.
pub(super) fn registry_settings(
    host_services: &HostServices,
    reference: &Reference,
    credentials: &[u8],
) -> Result<Arc<RegistrySettings>> {
    if credentials.is_empty() {
        return Ok(host_services.registries.clone());
    }
    let credentials = Credentials::from_json(credentials)?;
    Ok(Arc::new(host_services.registries.with_request_credentials(reference.registry(), credentials)))
}

/// Docker's status strings for the progress of a layer.
struct LayerStatuses {
    started: &'static str,
    already_exists: &'static str,
    transferring: &'static str,
    complete: &'static str,
}

const PULL_STATUSES: LayerStatuses = LayerStatuses {
    started: "Pulling fs layer",
    already_exists: "Already exists",
    transferring: "Downloading",
    complete: "Pull complete",
};
const PUSH_STATUSES: LayerStatuses = LayerStatuses {
    started: "Preparing",
    already_exists: "Layer already exists",
    transferring: "Pushing",
    complete: "Pushed",
};

/// Converts a progress event to Docker's status strings.
fn to_progress(
    progress: PullProgress,
    sizes: &Mutex<BTreeMap<Digest, u64>>,
    statuses: &LayerStatuses,
) -> Vec<pb::ImageProgress> {
    let step = |layer: &Digest, status: &str, current, total| pb::ImageProgress {
        id: layer.short_hex().to_owned(),
        status: status.to_owned(),
        current,
        total,
        ..Default::default()
    };
    let mut sizes = sizes.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let size = |sizes: &BTreeMap<Digest, u64>, layer: &Digest| sizes.get(layer).copied().unwrap_or(0);
    match progress {
        PullProgress::Resolved { layers, .. } => {
            sizes.extend(layers.iter().cloned());
            layers.iter().map(|(layer, size)| step(layer, statuses.started, 0, *size)).collect()
        }
        PullProgress::Exists(layer) => {
            let size = size(&sizes, &layer);
            vec![step(&layer, statuses.already_exists, size, size)]
        }
        PullProgress::Downloading { layer, done, total } => {
            vec![step(&layer, statuses.transferring, done, total)]
        }
        PullProgress::Unpacking(layer) => {
            let size = size(&sizes, &layer);
            vec![step(&layer, "Extracting", size, size)]
        }
        PullProgress::Ready(layer) => {
            let size = size(&sizes, &layer);
            vec![step(&layer, statuses.complete, size, size)]
        }
    }
}

/// Loads the images of an archive, and returns their names.
pub async fn load(
    host_services: &HostServices,
    chunks: Streaming<pb::LoadImageChunk>,
) -> Result<Vec<String>> {
    let bytes = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(std::io::Error::other));
    let reader = tokio_util::io::StreamReader::new(bytes);
    let reader = tokio_util::io::SyncIoBridge::new(Box::pin(reader));
    let store = host_services.images.clone();
    let loaded = blocking(move || Ok(store.load(reader)?)).await?;
    for id in loaded.iter().map(|loaded| loaded.image.id.to_string()) {
        host_services.activity.record_image_event("load", &id, &id);
    }
    Ok(loaded
        .into_iter()
        .flat_map(|loaded| match loaded.references.is_empty() {
            true => vec![loaded.image.id.to_string()],
            false => loaded.references.iter().map(Reference::familiar_string).collect(),
        })
        .collect())
}

/// Removes an image name, and deletes the image if that was its last name.
pub async fn remove(
    host_services: &HostServices,
    name: String,
    force: bool,
) -> Result<pb::RemoveImageResponse> {
    let (store, activity) = (host_services.images.clone(), host_services.activity.clone());
    blocking(move || {
        let image = store.resolve(&name)?;
        store.remove(&name, force)?;
        let gone = store.list()?.iter().all(|left| left.digest != image.digest);
        let untagged = match name.parse::<Reference>() {
            Ok(reference) if image.references.contains(&reference) && !gone => {
                vec![reference.familiar_string()]
            }
            _ => image.references.iter().map(Reference::familiar_string).collect(),
        };
        let deleted = if gone { vec![image.id.to_string()] } else { Vec::new() };
        untagged.iter().for_each(|name| activity.record_image_event("untag", &image.id.to_string(), name));
        deleted.iter().for_each(|id| activity.record_image_event("delete", id, id));
        Ok(pb::RemoveImageResponse { untagged, deleted })
    })
    .await
}

/// Stores credentials after the registry has accepted them.
pub async fn login(host_services: &HostServices, request: pb::LoginRequest) -> Result<pb::LoginResponse> {
    let pb::LoginRequest { registry, username, password } = request;
    let registry = host_services.registries.login(&registry, &username, &password).await?;
    Ok(pb::LoginResponse { registry })
}

/// Removes stored credentials.
pub async fn logout(host_services: &HostServices, request: pb::LogoutRequest) -> Result<pb::LogoutResponse> {
    let registries = host_services.registries.clone();
    blocking(move || {
        let (registry, existing) = registries.logout(&request.registry)?;
        Ok(pb::LogoutResponse { registry, known: existing })
    })
    .await
}

/// Runs disk I/O on a blocking thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    crate::background::spawn_blocking(work).await.context("the image store panicked")?
}
