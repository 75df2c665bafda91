//! Replicates the current and rollback images of all services to every manager, so that losing one machine loses no
//! image. Images are copied one at a time in the background, mostly from other nodes.

use super::ManagerState;
use crate::registry_credentials;
use crate::timer::sleep_coalesced;
use rswarm_containers::image::{
    Error, Image, Platform, PullProgress, Reference, RegistrySettings, ServiceImage, Store, is_builtin,
};
use rswarm_control::rules::images::{RetainedImage, retained_images};
use rswarm_control::state::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The delay after a change, so that several changes are handled together.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// How long to keep looking for a peer that has a new image. A node that has just restarted is not offered as a source
/// until it is ready.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a worker checks whether it has become a manager.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The initial and maximum retry delay after an image could not be copied.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The disk space that an image needs, as a multiple of its download size. It covers both the compressed and the
/// unpacked layers.
const DISK_SPACE_FACTOR: u64 = 4;
/// The disk space to keep free is the disk size divided by this value, capped at `RESERVED_BYTES_MAX`.
const FREE_SPACE_DIVISOR: u64 = 10;
const RESERVED_BYTES_MAX: u64 = 2 << 30;

/// Replicates the images of services to this machine while it is a manager.
pub struct ImageReplicator {
    images: Arc<Store>,
    registries: Arc<RegistrySettings>,
    manager: ManagerState,
}

/// An image to retain.
#[derive(Clone, Debug, PartialEq, Eq)]
struct WantedImage {
    namespace: Option<String>,
    reference: Reference,
    /// Whether services refer to this image by its tag.
    is_referenced_by_tag: bool,
    /// Whether a service currently uses the image, which permits pulling it from the registry.
    is_current: bool,
    platform: Platform,
}

impl WantedImage {
    fn key(&self) -> (Option<String>, Reference) {
        (self.namespace.clone(), self.reference.clone())
    }
}

impl ImageReplicator {
    /// Creates a reconciler that retains the images used by services, whenever `manager` returns a running manager.
    pub fn new(images: Arc<Store>, registries: Arc<RegistrySettings>, manager: ManagerState) -> Self {
        Self { images, registries, manager }
    }

    /// Replicates images until `stop` is canceled.
    pub async fn run(self, stop: CancellationToken) {
        let manager = self.manager.clone();
        let services = move || manager().map_or_else(Vec::new, |manager| referenced_images(&manager.state()));
        self.images.retain_for_services(Some(Box::new(services)));
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.replicate_loop() => {}
        }
        self.images.retain_for_services(None);
    }

    /// Copies a single-platform image that no service uses yet, without moving its tag.
    pub async fn copy_from_peers(&self, namespace: Option<String>, reference: &str) -> Result<(), Error> {
        let wanted = WantedImage {
            namespace,
            reference: reference.parse()?,
            is_referenced_by_tag: false,
            is_current: false,
            platform: Platform::host(),
        };
        let images = self.images.in_namespace(wanted.namespace.as_deref());
        let query = [(wanted.reference.clone(), false)];
        match crate::background::spawn_blocking(move || images.find_missing_images(&query)).await {
            Ok(Ok(missing)) if missing.is_empty() => return Ok(()),
            _ => {}
        }
        let deadline = Instant::now() + SOURCE_TIMEOUT;
        loop {
            match self.fetch_image(&wanted).await {
                Err(Error::NotFound(_)) if Instant::now() < deadline => tokio::time::sleep(DEBOUNCE).await,
                Err(Error::NotFound(what)) => {
                    return Err(Error::Refused { what, why: "no reachable node has it".into() });
                }
                copied => return copied.map(drop),
            }
        }
    }

    async fn replicate_loop(&self) {
        // Images that could not be copied, with each image's next retry time and backoff.
        let mut failed: BTreeMap<_, (Instant, Duration)> = BTreeMap::new();
        // The services version at which all images were last present. Avoids rechecking when only tasks change.
        let mut complete = None;
        loop {
            let Some(view) = (self.manager)() else {
                sleep_coalesced(POLL_INTERVAL).await;
                continue;
            };
            let mut changes = view.watch();
            changes.borrow_and_update();
            let state = view.state();
            let services = services_version(&state);
            let checked =
                if complete == Some(services) { Ok(Vec::new()) } else { self.missing_images(state).await };
            let missing = match checked {
                Ok(missing) => missing,
                Err(error) => {
                    tracing::warn!(%error, "cannot list local images");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
            };
            complete = missing.is_empty().then_some(services);
            failed.retain(|key, _| missing.iter().any(|wanted| wanted.key() == *key));
            let now = Instant::now();
            let is_due = |wanted: &&WantedImage| failed.get(&wanted.key()).is_none_or(|(due, _)| *due <= now);
            if let Some(wanted) = missing.iter().find(is_due) {
                match self.fetch_image(wanted).await {
                    Ok(_) => {
                        tracing::info!(
                            image = wanted.reference.familiar_string(),
                            "replicated an image that services use"
                        );
                        failed.remove(&wanted.key());
                    }
                    Err(error) => {
                        tracing::info!(image = wanted.reference.familiar_string(), %error, "cannot replicate an image yet");
                        let (due, delay) = failed.entry(wanted.key()).or_insert((now, RETRY_INTERVAL));
                        *due = Instant::now() + *delay;
                        *delay = (*delay * 2).min(RETRY_INTERVAL_MAX);
                    }
                }
                continue;
            }
            let next = failed.values().map(|(due, _)| *due).min();
            let next = next.unwrap_or_else(|| now + RETRY_INTERVAL_MAX);
            tokio::select! {
                changed = changes.changed() => {
                    // The channel closes when the manager stops.
                    tokio::time::sleep(if changed.is_ok() { DEBOUNCE } else { POLL_INTERVAL }).await;
                }
                () = tokio::time::sleep_until(next) => complete = None,
            }
        }
    }

    async fn missing_images(&self, state: Arc<State>) -> Result<Vec<WantedImage>, Error> {
        let images = self.images.clone();
        let check = move || {
            let wanted: Vec<WantedImage> = retained_images(&state).iter().filter_map(wanted_image).collect();
            let mut by_namespace: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for image in &wanted {
                by_namespace
                    .entry(image.namespace.clone())
                    .or_default()
                    .push((image.reference.clone(), image.is_referenced_by_tag));
            }
            let mut missing = Vec::new();
            for (namespace, references) in by_namespace {
                let absent = images.in_namespace(namespace.as_deref()).find_missing_images(&references)?;
                missing.extend(absent.into_iter().map(|reference| (namespace.clone(), reference)));
            }
            Ok(wanted.into_iter().filter(|wanted| missing.contains(&wanted.key())).collect())
        };
        let checked = crate::background::spawn_blocking(check).await;
        checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }

    async fn fetch_image(&self, wanted: &WantedImage) -> Result<Image, Error> {
        let too_large = Notify::new();
        let report = |progress| {
            if let PullProgress::Resolved { layers, .. } = progress
                && !self.has_disk_space(layers.iter().map(|(_, bytes)| bytes).sum())
            {
                too_large.notify_one();
            }
        };
        // Fetch older images by digest only, so that the tag keeps pointing to the image that services currently use.
        let digest = wanted.reference.digest().cloned();
        let reference = match digest {
            Some(digest) if !wanted.is_referenced_by_tag => wanted.reference.with_digest_only(digest),
            _ => wanted.reference.clone(),
        };
        let images = self.images.in_namespace(wanted.namespace.as_deref());
        let platform = &wanted.platform;
        let registries = match (self.manager)() {
            Some(manager) => registry_credentials::with_stored_credentials(
                &self.registries,
                reference.registry(),
                &manager.state(),
                images.namespace(),
            ),
            None => registry_credentials::for_namespace(&self.registries, images.namespace()),
        };
        let fetched = async {
            if wanted.is_current {
                images.pull_for_platform(platform, &reference, &registries, report).await
            } else {
                images.pull_from_peers(platform, &reference, &registries, report).await
            }
        };
        tokio::select! {
            biased;
            () = too_large.notified() => {
                let what = format!("image `{}`", reference.familiar_string());
                let why = "not enough disk space".into();
                Err(Error::Refused { what, why })
            }
            fetched = fetched => fetched,
        }
    }

    /// Whether enough of the disk stays free after adding an image of this size.
    fn has_disk_space(&self, bytes: u64) -> bool {
        let Ok(disk) = rustix::fs::statvfs(self.images.directory()) else { return true };
        let free = disk.f_bavail * disk.f_frsize;
        let total = disk.f_blocks * disk.f_frsize;
        free.saturating_sub(bytes.saturating_mul(DISK_SPACE_FACTOR))
            > (total / FREE_SPACE_DIVISOR).min(RESERVED_BYTES_MAX)
    }
}

/// A value that changes when any service or cron job is changed, added or removed: their number, and their
/// newest version.
fn services_version(state: &State) -> (usize, u64) {
    let versions = state.services().map(|service| service.meta.version);
    let versions = versions.chain(state.cron_jobs().map(|job| job.version));
    versions.fold((0, 0), |(count, newest), version| (count + 1, newest.max(version)))
}

/// The images that services reference, in the image store's format.
fn referenced_images(state: &State) -> Vec<ServiceImage> {
    let images = retained_images(state).into_iter();
    images
        .filter_map(|image| {
            Some(ServiceImage { reference: parse_reference(&image)?, services: image.services })
        })
        .collect()
}

/// The name and digest of an image, unless it is built in.
pub fn parse_reference(image: &RetainedImage) -> Option<Reference> {
    let reference: Reference = image.name.parse().ok().filter(|reference| !is_builtin(reference))?;
    match &image.digest {
        Some(digest) => Some(reference.pinned_to(digest.parse().ok()?)),
        None => Some(reference),
    }
}

/// Describes the image to replicate, preferring this machine's platform if the image supports it. Returns `None` for
/// built-in images and images without a digest.
fn wanted_image(image: &RetainedImage) -> Option<WantedImage> {
    let reference = parse_reference(image).filter(|reference| reference.digest().is_some())?;
    let host_platform = Platform::host();
    let runs_here = |platform: &&rswarm_control::model::Platform| {
        platform.os == host_platform.os && platform.arch == host_platform.architecture
    };
    let platform = match image.platforms.first() {
        Some(first) if !image.platforms.iter().any(|platform| runs_here(&platform)) => {
            format!("{}/{}", first.os, first.arch).parse().ok()?
        }
        _ => host_platform,
    };
    let is_referenced_by_tag = image.is_newest && reference.tag().is_some();
    let is_current = image.last_requested_at.is_some();
    Some(WantedImage {
        namespace: image.namespace.clone(),
        reference,
        is_referenced_by_tag,
        is_current,
        platform,
    })
}
