//! Handles requests about this machine's images.

use super::local_access::LocalCall;
use anyhow::{Context, Result};
use rswarm_base::rpc::{Sink, Stream, stream_from_channel};
use rswarm_containers::image::{
    Digest, Error, Image, ImageConfig, LayerDetails, Platform, PullProgress, Reference, RegistrySettings,
    Store, is_builtin,
};
use rswarm_containers::rfc3339::parse_nanos;
use rswarm_control::admission::image_access::listed_namespaces;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

/// The progress of a pull or a push.
pub type ProgressStream = Stream<pb::ImageProgress>;

/// The caller's images on this machine.
pub(super) async fn list(call: LocalCall) -> Result<Vec<pb::Image>> {
    blocking(move || {
        let mut images: Vec<Image> = Vec::new();
        for store in listed_stores(&call) {
            let mut listed = store.list()?;
            listed.retain(|image| !images.contains(image));
            images.append(&mut listed);
        }
        Ok(images.iter().map(image_to_proto).collect())
    })
    .await
}

fn listed_stores(call: &LocalCall) -> Vec<Store> {
    listed_namespaces(&call.caller)
        .into_iter()
        .map(|namespace| call.host().images.in_namespace(namespace))
        .collect()
}

/// Finds the caller's image store that contains the image `name`. A digest is searched for in all namespaces that the
/// caller can see.
fn find_image_store(call: &LocalCall, name: &str) -> Result<Store> {
    let mut stores = listed_stores(call);
    if name.contains("sha256:") {
        let is_visible = |store: &Store| store.namespace().is_some_and(|it| call.caller.sees_namespace(it));
        stores.extend(call.host().images.partitions()?.into_iter().filter(is_visible));
    }
    let found = stores.iter().find(|store| stores.len() == 1 || store.resolve(name).is_ok());
    Ok(found.or(stores.first()).ok_or_else(|| Error::NotFound(name.into()))?.clone())
}

fn image_to_proto(image: &Image) -> pb::Image {
    pb::Image {
        id: image.id.to_string(),
        references: image.references.iter().map(Reference::familiar_string).collect(),
        created_at_ms: image.created.as_deref().and_then(parse_nanos).map_or(0, |nanos| nanos / 1_000_000),
        size_bytes: image.size,
        digest: image.digest.to_string(),
    }
}

/// Returns the details of the named images.
pub(super) async fn inspect(call: LocalCall, names: Vec<String>) -> Result<Vec<pb::ImageDetails>> {
    blocking(move || {
        let inspect_one = |name: &String| {
            let store = find_image_store(&call, name)?;
            let details = store.image_details(name)?;
            let layer = |layer: &LayerDetails| pb::ImageLayer {
                diff_id: layer.diff_id.to_string(),
                blob: layer.blob.as_ref().map(ToString::to_string).unwrap_or_default(),
                size_bytes: layer.size,
            };
            Ok(pb::ImageDetails {
                by_service: store.find_stored_image(name).is_some_and(|stored| stored.by_service),
                image: Some(image_to_proto(&details.image)),
                repo_digests: details.image.repo_digests.iter().map(Reference::familiar_string).collect(),
                layers: details.layers.iter().map(layer).collect(),
                config: call.mask_image_config(store.namespace(), details.config).into(),
            })
        };
        names.iter().map(inspect_one).collect()
    })
    .await
}

/// Adds a name to an image.
pub(super) async fn tag(call: LocalCall, request: pb::TagImageRequest) -> Result<()> {
    let store = call.writable_images()?;
    let activity = call.host().activity.clone();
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
        activity.record_image_event(
            store.namespace(),
            "tag",
            &image.id.to_string(),
            &target.familiar_string(),
        );
        call.audit("image.tag", store.namespace(), &target.familiar_string(), image.digest.as_str());
        Ok(())
    })
    .await
}

/// Removes unused images. For a cluster admin who selects no namespace, this covers all namespaces.
pub(super) async fn prune(
    call: LocalCall,
    request: pb::PruneImagesRequest,
) -> Result<pb::PruneImagesResponse> {
    let store = call.writable_images()?;
    let activity = call.host().activity.clone();
    blocking(move || {
        let unwanted = |image: &Image, config: &ImageConfig| {
            let image_created_ms =
                image.created.as_deref().and_then(parse_nanos).map_or(0, |nanos| nanos / 1_000_000);
            let old = request.before_ms == 0 || image_created_ms < request.before_ms;
            let has_label = |label: &String| match label.split_once('=') {
                Some((name, value)) => config.labels.get(name).is_some_and(|actual| actual == value),
                None => config.labels.contains_key(label),
            };
            old && request.labels.iter().all(has_label) && !request.excluded_labels.iter().any(has_label)
        };
        let is_global = store.namespace().is_none() && call.caller.sees_everything();
        let mut response = pb::PruneImagesResponse::default();
        for store in if is_global { store.partitions()? } else { vec![store] } {
            let pruned = store.prune_if(request.all, unwanted)?;
            for image in &pruned.images {
                let id = image.id.to_string();
                for name in image.references.iter().map(Reference::familiar_string) {
                    activity.record_image_event(store.namespace(), "untag", &id, &name);
                    response.untagged.push(name);
                }
                activity.record_image_event(store.namespace(), "delete", &id, &id);
                call.audit("image.prune", store.namespace(), &id, "");
                response.deleted.push(id);
            }
            response.reclaimed_bytes += pruned.sweep_result.bytes;
            response.deferred |= pruned.sweep_result.is_deferred;
            response
                .kept
                .extend(pruned.retained.iter().map(|(image, services)| in_use_message(image, services)));
        }
        Ok(response)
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
pub(super) fn save(call: LocalCall, names: Vec<String>) -> Result<ImageChunks> {
    let store = call.writable_images()?;
    let (sender, receiver) = mpsc::channel(4);
    // Runs until the archive is complete or the client disconnects.
    rswarm_base::background::spawn_blocking(move || {
        let out = std::io::BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(sender.clone()));
        // Write the audit record before streaming, because a client that disconnects has still read part of the
        // archive.
        let is_savable =
            |name: &String| store.resolve(name).is_ok_and(|it| !it.references.iter().any(is_builtin));
        let is_recorded = names.iter().all(is_savable);
        let record = || call.audit("image.save", store.namespace(), &names.join(", "), "");
        if is_recorded {
            record();
        }
        if let Err(error) = store.save(&names, out) {
            let _ = sender.blocking_send(Err(Status::failed_precondition(error.to_string())));
        } else if !is_recorded {
            record();
        }
    });
    Ok(stream_from_channel(receiver))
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
pub(super) fn pull(call: LocalCall, request: &pb::PullImageRequest) -> Result<ProgressStream> {
    let reference: Reference = request.reference.parse()?;
    let platform = match &*request.platform {
        "" => Platform::host(),
        value => value.parse()?,
    };
    let store = call.writable_images()?;
    let registries = call.registries_for(store.namespace(), &reference, &request.credentials)?;
    let (sender, receiver) = mpsc::channel(64);
    rswarm_base::background::spawn(async move {
        let existing = store.resolve(&reference.to_string()).ok();
        let sizes = Mutex::new(BTreeMap::new());
        let steps = sender.clone();
        // A slow client misses progress updates, but never the last one.
        let report = |progress| {
            for step in to_progress(progress, &sizes, &PULL_STATUSES) {
                let _ = steps.try_send(Ok(step));
            }
        };
        let pulled = async {
            check_registry_access(&store, &reference, &registries).await?;
            anyhow::Ok(store.pull_for_platform(&platform, &reference, &registries, report).await?)
        };
        let last = match pulled.await {
            Ok(image) => {
                call.audit(
                    "image.pull",
                    store.namespace(),
                    &reference.familiar_string(),
                    image.digest.as_str(),
                );
                call.host().activity.record_image_event(
                    store.namespace(),
                    "pull",
                    &reference.familiar_string(),
                    &reference.familiar_string(),
                );
                let is_up_to_date = existing.is_some_and(|existing| existing.digest == image.digest);
                let status = if is_up_to_date { "Image is up to date" } else { "Downloaded newer image" };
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
pub(super) fn push(call: LocalCall, request: &pb::PushImageRequest) -> Result<ProgressStream> {
    let reference: Reference = request.reference.parse()?;
    let store = call.writable_images()?;
    let registries = call.registries_for(store.namespace(), &reference, &request.credentials)?;
    let (sender, receiver) = mpsc::channel(64);
    rswarm_base::background::spawn(async move {
        let sizes = Mutex::new(BTreeMap::new());
        let steps = sender.clone();
        let report = move |progress| {
            for step in to_progress(progress, &sizes, &PUSH_STATUSES) {
                let _ = steps.try_send(Ok(step));
            }
        };
        let pushed = store.push(&reference, &registries, report).await;
        let name = reference.familiar_string();
        call.audit(
            "image.push",
            store.namespace(),
            &name,
            pushed.as_ref().map_or("failed", |it| it.digest.as_str()),
        );
        let last = match pushed
            .inspect(|_| call.host().activity.record_image_event(store.namespace(), "push", &name, &name))
        {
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

/// For a namespace's pull by digest, checks that the registry grants access to the image. Otherwise the pull could copy
/// it from any node that has it.
pub(super) async fn check_registry_access(
    store: &Store,
    reference: &Reference,
    registries: &RegistrySettings,
) -> Result<()> {
    if store.namespace().is_some() && reference.digest().is_some() && !is_builtin(reference) {
        store.resolve_remote(reference, registries).await?;
    }
    Ok(())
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
pub(super) async fn load(call: LocalCall, chunks: Streaming<pb::LoadImageChunk>) -> Result<Vec<String>> {
    let bytes = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(std::io::Error::other));
    let reader = tokio_util::io::StreamReader::new(bytes);
    let reader = tokio_util::io::SyncIoBridge::new(Box::pin(reader));
    let store = call.writable_images()?;
    let loader = store.clone();
    let loaded = blocking(move || Ok(loader.load(reader)?)).await?;
    for loaded in &loaded {
        let id = loaded.image.id.to_string();
        call.host().activity.record_image_event(store.namespace(), "load", &id, &id);
        let names: Vec<_> = loaded.references.iter().map(Reference::familiar_string).collect();
        call.audit("image.load", store.namespace(), &names.join(", "), loaded.image.digest.as_str());
    }
    Ok(loaded
        .into_iter()
        .flat_map(|loaded| {
            if loaded.references.is_empty() {
                vec![loaded.image.id.to_string()]
            } else {
                loaded.references.iter().map(Reference::familiar_string).collect()
            }
        })
        .collect())
}

/// Removes an image name, and deletes the image if that was its last name.
pub(super) async fn remove(call: LocalCall, name: String, force: bool) -> Result<pb::RemoveImageResponse> {
    let store = call.writable_images()?;
    let activity = call.host().activity.clone();
    blocking(move || {
        let image = store.resolve(&name)?;
        store.remove(&name, force)?;
        call.audit("image.remove", store.namespace(), &name, image.digest.as_str());
        let is_deleted = store.list()?.iter().all(|remaining| remaining.digest != image.digest);
        let untagged = match name.parse::<Reference>() {
            Ok(reference) if image.references.contains(&reference) && !is_deleted => {
                vec![reference.familiar_string()]
            }
            _ => image.references.iter().map(Reference::familiar_string).collect(),
        };
        let deleted = if is_deleted { vec![image.id.to_string()] } else { Vec::new() };
        untagged.iter().for_each(|name| {
            activity.record_image_event(store.namespace(), "untag", &image.id.to_string(), name)
        });
        deleted.iter().for_each(|id| activity.record_image_event(store.namespace(), "delete", id, id));
        Ok(pb::RemoveImageResponse { untagged, deleted })
    })
    .await
}

/// Runs disk I/O on a blocking thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    rswarm_base::background::spawn_blocking(work).await.context("the image store panicked")?
}
