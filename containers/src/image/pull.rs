//! Pulls images from registries: resolves a name, and fetches its blobs in parallel. They are checked,
//! resumed after interruptions, and unpacked while they arrive.

use std::hash::{BuildHasher as _, RandomState};
use std::io::Write;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use rswarm_control::model;

use super::backoff::Backoff;
use super::incoming::Follower;
use super::load::{Descriptor, Manifest, UNPACKERS, distinct};
use super::lookup::UnresponsiveHosts;
use super::peers::{DownloadPermit, PeerFetch, PeerFetcher};
use super::registry::{Remote, RequestError};
use super::scratch::{AddLock, Ingest, is_disk_error};
use super::store::DOCUMENT_MAX;
use super::{
    Digest, Error, Image, IoContext, Platform, Reference, Registries, Result, Store, credentials, rejected,
};

/// The number of concurrent blob downloads, which matches Docker's default.
pub(super) const DOWNLOADS: usize = 3;
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
/// How long a node waits for peers to fetch the image when the registry denies it access or is unreachable: from the
/// start of the pull, and since a peer last sent it a blob.
const PEER_START_TIMEOUT: Duration = Duration::from_secs(5);
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The maximum number of layers in an image, which is more than overlayfs can stack.
const LAYERS_MAX: usize = 500;

/// The progress of a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The registry has resolved the name.
    Resolved {
        /// The digest of the manifest, or of the index of manifests.
        digest: Digest,
        /// The layers, lowest first, with their sizes in bytes as transferred.
        layers: Vec<(Digest, u64)>,
    },
    /// The layer was in the store already.
    Exists(Digest),
    /// Bytes of a layer have arrived.
    Downloading {
        /// The layer.
        layer: Digest,
        /// Bytes received so far; fewer than before if the transfer has to start again.
        done: u64,
        /// Bytes in total.
        total: u64,
    },
    /// The layer is complete, and is being unpacked.
    Unpacking(Digest),
    /// A layer is ready.
    Ready(Digest),
}

pub(super) type Report<'a> = &'a (dyn Fn(Progress) + Send + Sync);

/// The maximum number of platforms recorded for an image.
const PLATFORMS_MAX: usize = 32;

impl Store {
    /// Pulls an image, or the parts of it that are missing, and returns it. The built-in image is not pulled.
    ///
    /// `report` is called often, from several threads. Blobs and layers are checked against their digests. If
    /// the future is dropped, complete blobs stay until the next sweep.
    ///
    /// # Errors
    /// [`Error::Registry`] if the registry is unreachable, does not have the image or denies access;
    /// [`Error::Refused`] if its bytes do not match their digest.
    pub async fn pull(
        &self,
        reference: &Reference,
        registries: &Registries,
        report: impl Fn(Progress) + Send + Sync,
    ) -> Result<Image> {
        self.pull_for(&Platform::ours(), reference, registries, report).await
    }

    /// Like [`Store::pull`], but for another platform, if the name has images for several.
    ///
    /// # Errors
    /// As for [`Store::pull`].
    pub async fn pull_for(
        &self,
        platform: &Platform,
        reference: &Reference,
        registries: &Registries,
        report: impl Fn(Progress) + Send + Sync,
    ) -> Result<Image> {
        self.fetch(platform, reference, registries, false, &report).await
    }

    /// Like [`Store::pull_for`], but copies the image from other nodes only.
    ///
    /// # Errors
    /// As for [`Store::pull`]; [`Error::NotFound`] if no node sends it.
    pub async fn copy(
        &self,
        platform: &Platform,
        reference: &Reference,
        registries: &Registries,
        report: impl Fn(Progress) + Send + Sync,
    ) -> Result<Image> {
        self.fetch(platform, reference, registries, true, &report).await
    }

    /// Boxed, so that the future is compiled once here instead of in every caller and for every type of `report`.
    fn fetch<'a>(
        &'a self,
        platform: &'a Platform,
        reference: &'a Reference,
        registries: &'a Registries,
        peers_only: bool,
        report: Report<'a>,
    ) -> BoxFuture<'a, Result<Image>> {
        Box::pin(self.fetch_from_any(platform, reference, registries, peers_only, report))
    }

    async fn fetch_from_any(
        &self,
        platform: &Platform,
        reference: &Reference,
        registries: &Registries,
        peers_only: bool,
        report: Report<'_>,
    ) -> Result<Image> {
        if super::is_builtin(reference) {
            let (store, reference) = (self.clone(), reference.clone());
            return Workers::default().run(move || store.builtin(&reference)).await;
        }
        let lock = self.pull_lock(reference);
        let _guard = lock.lock().await;
        let workers = Workers::adding(self).await?;
        let mut result = Err(Error::NotFound(reference.to_string()));
        for host in registries.hosts(reference.registry()) {
            if host != reference.registry() && registries.unresponsive.error_message(&host).is_some() {
                continue;
            }
            let source = Source::connect(self, &host, reference, registries, &workers).await;
            result = match source {
                Ok(mut source) => {
                    source.peer_fetcher = self.inner.peer_fetcher.load_full();
                    source.peers_only = peers_only;
                    self.pull_from(&source, platform, report).await
                }
                Err(error) => Err(error),
            };
            match &result {
                Err(error) if host != reference.registry() => {
                    tracing::info!("mirror {host} failed: {error}")
                }
                _ => break,
            }
        }
        workers.finish().await;
        if matches!(&result, Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::StorageFull)
        {
            self.inner.last_disk_full.store(Some(Arc::new(reference.clone())));
        }
        if result.is_err() {
            let store = self.clone();
            Workers::default().run(move || store.sweep()).await?;
        }
        result
    }

    /// The lock that allows one pull of a name at a time.
    fn pull_lock(&self, reference: &Reference) -> Arc<tokio::sync::Mutex<()>> {
        let mut pulls = self.inner.pulls.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        pulls.retain(|_, lock| lock.strong_count() > 0);
        if let Some(lock) = pulls.get(reference).and_then(std::sync::Weak::upgrade) {
            return lock;
        }
        let lock = Arc::default();
        pulls.insert(reference.clone(), Arc::downgrade(&lock));
        lock
    }

    async fn pull_from(&self, source: &Source<'_>, platform: &Platform, report: Report<'_>) -> Result<Image> {
        let (reference, workers) = (source.reference, source.workers);
        let (top, mut manifest) = source.manifest(None).await?;
        let mut digest = top.clone();
        if manifest.config.is_none() {
            let what = format!("image `{}`", reference.familiar());
            digest = manifest.for_platform(&what, platform)?.digest.clone();
            (_, manifest) = source.manifest(Some(&digest)).await?;
        }
        let Some(config) = manifest.config.clone() else {
            return rejected(format!("manifest {digest}"), "not an image manifest");
        };
        if manifest.layers.len() > LAYERS_MAX {
            return rejected(format!("manifest {digest}"), format!("too many layers (maximum {LAYERS_MAX})"));
        }
        report(Progress::Resolved {
            digest: top.clone(),
            layers: manifest.layers.iter().map(|layer| (layer.digest.clone(), layer.size)).collect(),
        });

        source.blob(&config, DOCUMENT_MAX, None).await?;
        let config_digest = config.digest.clone();
        let store = self.clone();
        let diff_ids = workers
            .run(move || {
                super::config::parse(&config_digest, &store.document(&config_digest)?)
                    .map(|(_, diff_ids)| diff_ids)
            })
            .await?;
        if diff_ids.len() != manifest.layers.len() {
            let why = format!(
                "the manifest has {} layers, but the image configuration has {}",
                manifest.layers.len(),
                diff_ids.len()
            );
            return rejected(format!("manifest {digest}"), why);
        }

        let fetch = |(layer, diff_id): (Descriptor, Digest)| async move {
            let unpacked = if self.has_blob(&layer.digest) {
                report(Progress::Exists(layer.digest.clone()));
                report(Progress::Unpacking(layer.digest.clone()));
                false
            } else {
                self.fetch_and_unpack(source, &layer, &diff_id, report).await?
            };
            if !unpacked {
                let (store, blob) = (self.clone(), layer.digest.clone());
                workers.run(move || store.unpack(&blob, &diff_id)).await?;
            }
            report(Progress::Ready(layer.digest));
            Ok::<_, Error>(())
        };
        let mut layers = distinct(manifest.layers.clone().into_iter().zip(diff_ids), |(layer, diff_id)| {
            (layer.digest.clone(), diff_id.clone())
        });
        if source.peer_fetcher.is_some() {
            // In a different order on each node, so that nodes that pull the same image at once can copy from
            // each other.
            let random_state = RandomState::new();
            layers.sort_by_cached_key(|(layer, _)| random_state.hash_one(layer.digest.as_str()));
        }
        futures_util::stream::iter(layers.into_iter().map(fetch))
            .buffer_unordered(DOWNLOADS.min(UNPACKERS))
            .try_collect::<()>()
            .await?;

        let (store, reference) = (self.clone(), reference.clone());
        workers
            .run(move || {
                let (record, _) = store.describe(&format!("manifest {digest}"), &manifest)?;
                let pinned = reference.by_digest(top);
                store.enter(&digest, record, &[reference], Some(pinned))
            })
            .await
    }
}

impl Store {
    /// Fetches a layer and unpacks it while it arrives, so that little is left to do at the end. Returns
    /// whether it is unpacked: the transfer may have restarted, or have ended before unpacking began.
    async fn fetch_and_unpack(
        &self,
        source: &Source<'_>,
        layer: &Descriptor,
        diff_id: &Digest,
        report: Report<'_>,
    ) -> Result<bool> {
        let (started, workers) = (AtomicBool::new(false), source.workers);
        let mut early = pin!(async {
            let coming = Follower::new(self.wait_for_incoming(&layer.digest).await, Handle::current());
            started.store(true, Ordering::Relaxed);
            let (store, blob, diff_id) = (self.clone(), layer.digest.clone(), diff_id.clone());
            workers.run(move || store.unpack_streaming(coming, &blob, &diff_id)).await
        });
        let mut fetched = pin!(source.blob(layer, self.inner.limits.blob_bytes, Some(report)));
        let mut done = None;
        loop {
            tokio::select! {
                fetched = &mut fetched => {
                    fetched?;
                    break;
                }
                unpacked = &mut early, if done.is_none() => done = Some(unpacked),
            }
        }
        report(Progress::Unpacking(layer.digest.clone()));
        let done = match done {
            Some(done) => done,
            None if started.load(Ordering::Relaxed) => early.await,
            None => return Ok(false),
        };
        // On an error, the caller unpacks the complete blob again, and reports what is wrong.
        Ok(done.is_ok())
    }
}

/// Runs blocking disk I/O. The store's shared lock is held until all work has finished, even if the pull is
/// dropped meanwhile.
#[derive(Default)]
pub(super) struct Workers {
    adding: Option<Arc<AddLock>>,
    tracker: TaskTracker,
}

impl Workers {
    pub async fn adding(store: &Store) -> Result<Self> {
        let (store, tracker) = (store.clone(), TaskTracker::new());
        let adding = Self::default().run(move || store.adding()).await?;
        Ok(Self { adding: Some(Arc::new(adding)), tracker })
    }

    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run_boxed(Box::new(work)).await
    }

    /// This is compiled once for each type of result, and not for each piece of work.
    async fn run_boxed<T: Send + 'static>(&self, work: Box<dyn FnOnce() -> Result<T> + Send>) -> Result<T> {
        let adding = self.adding.clone();
        let work = move || {
            let result = work();
            drop(adding);
            result
        };
        match self.tracker.spawn_blocking(work).await {
            Ok(result) => result,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => {
                    Err(std::io::Error::other("rswarm is shutting down")).io_context(|| "finish".into())
                }
            },
        }
    }

    /// Waits for work that is still running after a failure, then releases the store's shared lock.
    pub async fn finish(self) {
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// A registry as the source of one image.
pub(super) struct Source<'a> {
    store: &'a Store,
    reference: &'a Reference,
    pub remote: Remote,
    host: &'a str,
    workers: &'a Workers,
    peer_fetcher: Option<Arc<PeerFetcher>>,
    /// Fetch only from peers, never from the registry.
    peers_only: bool,
    unresponsive: UnresponsiveHosts,
    started: Instant,
    /// The time at which another node last sent a part of the image.
    last_peer_blob: Mutex<Option<Instant>>,
}

impl<'a> Source<'a> {
    pub async fn connect(
        store: &'a Store,
        host: &'a str,
        reference: &'a Reference,
        registries: &Registries,
        workers: &'a Workers,
    ) -> Result<Self> {
        let (settings, registry) = (registries.clone(), host.to_owned());
        // A credential helper may take long.
        let credentials = workers.run(move || Ok(credentials::find_all(&settings, &registry))).await?;
        let remote = Remote::new(host, reference.repository(), "pull", registries, credentials)?;
        let (unresponsive, started, last_peer_blob) =
            (registries.unresponsive.clone(), Instant::now(), Mutex::default());
        let (peer_fetcher, peers_only) = (None, false);
        Ok(Self {
            store,
            reference,
            remote,
            host,
            workers,
            peer_fetcher,
            peers_only,
            unresponsive,
            started,
            last_peer_blob,
        })
    }

    /// The image's tag or digest within its repository.
    pub fn name(&self) -> String {
        match self.reference.digest() {
            Some(digest) => digest.to_string(),
            None => self.reference.tag().unwrap_or("latest").to_owned(),
        }
    }

    /// Converts a request error for the user. A registry that was slow to fail is skipped for a while.
    pub fn failed(&self, request_error: &RequestError) -> Error {
        let error = Error::Registry {
            act: format!("pull `{}` from", self.reference.familiar()),
            registry: self.host.into(),
            why: error_message(request_error, self.host),
        };
        if matches!(request_error, RequestError::Unreachable { .. } | RequestError::Interrupted(_)) {
            self.unresponsive.failed(self.host, self.started.elapsed(), &error.to_string());
        }
        error
    }

    /// Whether another node, which may have credentials or a route to the registry, could be fetching the
    /// blobs that this one needs.
    fn peers_may_fetch(&self) -> bool {
        let last_peer_blob = *self.last_peer_blob.lock().unwrap_or_else(PoisonError::into_inner);
        self.peer_fetcher.is_some()
            && match last_peer_blob {
                Some(at) => at.elapsed() < PEER_IDLE_TIMEOUT,
                None => self.started.elapsed() < PEER_START_TIMEOUT,
            }
    }

    /// Whether to leave a blob to peers, because the registry denies this node access or is unreachable from it.
    /// `error` is the registry's error, or `None` before the first request. The caller then releases its permit,
    /// backs off, and tries the peers again.
    fn should_defer_to_peers(&self, error: Option<&RequestError>) -> bool {
        let is_local_failure = match error {
            Some(error) => matches!(error, RequestError::Denied { .. } | RequestError::Unreachable { .. }),
            None => self.unresponsive.error_message(self.host).is_some(),
        };
        // When a mirror fails, the registry itself is tried next.
        is_local_failure && self.host == self.reference.registry() && self.peers_may_fetch()
    }

    /// Whether to retry a manifest request. An unreachable mirror is not retried, because the registry is tried
    /// next. If the digest is known, peers may have the manifest.
    fn should_retry(&self, error: &RequestError, has_digest: bool) -> bool {
        let is_mirror = self.host != self.reference.registry();
        let has_fallback = is_mirror && matches!(error, RequestError::Unreachable { .. });
        error.is_transient() && !has_fallback && !(has_digest && self.should_defer_to_peers(Some(error)))
    }

    /// Fetches and stores the manifest for the reference, or the one with the given digest.
    async fn manifest(&self, digest: Option<&Digest>) -> Result<(Digest, Manifest)> {
        let name = digest.map_or_else(|| self.name(), ToString::to_string);
        let mut pause = INITIAL_BACKOFF;
        let (bytes, permit) = loop {
            let permit = match digest.or(self.reference.digest()) {
                Some(digest) => match self.fetch_from_peers(digest, None, None).await? {
                    PeerFetch::Here => {
                        let (store, digest) = (self.store.clone(), digest.clone());
                        let read = move || {
                            let manifest =
                                Manifest::parse(&format!("manifest {digest}"), &store.document(&digest)?)?;
                            Ok((digest, manifest))
                        };
                        return self.workers.run(read).await;
                    }
                    PeerFetch::Not(permit) => permit,
                },
                None => None,
            };
            let has_digest = digest.or(self.reference.digest()).is_some();
            if !(has_digest && self.should_defer_to_peers(None)) {
                match self.manifest_from_registry(&name, has_digest).await {
                    Ok(bytes) => break (bytes, permit),
                    Err(error) if has_digest && self.should_defer_to_peers(Some(&error)) => {}
                    Err(error) => return Err(self.failed(&error)),
                }
            }
            drop(permit);
            wait(&mut pause).await;
        };
        let got = Digest::of(&bytes);
        if let Some(expected) = digest.or(self.reference.digest()).filter(|expected| **expected != got) {
            return rejected(
                format!("manifest {expected}"),
                format!("digest mismatch: the registry sent {got}"),
            );
        }
        let manifest = Manifest::parse(&format!("manifest {got}"), &bytes)?;
        let store = self.store.clone();
        self.workers.run(move || store.put_document(&bytes)).await?;
        if let Some(permit) = permit {
            permit.fetched();
        }
        Ok((got, manifest))
    }

    /// Fetches a manifest from the registry.
    async fn manifest_from_registry(&self, name: &str, has_digest: bool) -> Result<Vec<u8>, RequestError> {
        let mut attempts = Backoff::default();
        loop {
            match self.remote.manifest(name).await {
                Err(error) if self.should_retry(&error, has_digest) && attempts.retry(&error).await => {}
                response => return response,
            }
        }
    }

    /// Copies a blob from another node, if one has it.
    async fn fetch_from_peers(
        &self,
        digest: &Digest,
        size: Option<u64>,
        report: Option<Report<'_>>,
    ) -> Result<PeerFetch> {
        let Some(at) = &self.peer_fetcher else { return Ok(PeerFetch::Not(None)) };
        let outcome = at.fetch_blob(self.store, self.workers, digest, size, report).await?;
        if self.peers_only && matches!(outcome, PeerFetch::Not(_)) {
            return Err(Error::NotFound(digest.to_string()));
        }
        if matches!(outcome, PeerFetch::Here) {
            *self.last_peer_blob.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        Ok(outcome)
    }

    /// The platforms of an image, in order, from its index or its only configuration.
    pub async fn platforms(&self, digest: &Digest) -> Result<Vec<model::Platform>> {
        let (_, manifest) = self.manifest(Some(digest)).await?;
        let listed: Vec<Platform> = match manifest.config {
            None => manifest.manifests.into_iter().filter_map(|entry| entry.platform).collect(),
            Some(config) => {
                self.blob(&config, DOCUMENT_MAX, None).await?;
                let store = self.store.clone();
                let document = self.workers.run(move || store.document(&config.digest)).await?;
                serde_json::from_slice(&document).into_iter().collect()
            }
        };
        let real = |platform: &Platform| {
            !platform.os.is_empty() && !platform.architecture.is_empty() && platform.os != "unknown"
        };
        let mut platforms: Vec<model::Platform> = listed
            .into_iter()
            .filter(real)
            .map(|platform| model::Platform { os: platform.os, arch: platform.architecture })
            .collect();
        platforms.sort();
        platforms.dedup();
        platforms.truncate(PLATFORMS_MAX);
        Ok(platforms)
    }

    /// Fetches a blob into the store. After an interruption, only the rest is requested.
    async fn blob(&self, blob: &Descriptor, max: u64, report: Option<Report<'_>>) -> Result<()> {
        if self.store.has_blob(&blob.digest) {
            return Ok(());
        }
        let what = || format!("blob {}", blob.digest);
        if blob.size > max {
            return rejected(what(), format!("too large: {} bytes (maximum {max})", blob.size));
        }
        let mut pause = INITIAL_BACKOFF;
        loop {
            let PeerFetch::Not(permit) = self.fetch_from_peers(&blob.digest, Some(blob.size), report).await?
            else {
                return Ok(());
            };
            if self.should_defer_to_peers(None) {
                drop(permit);
            } else {
                match self.blob_from_registry(blob, permit, report).await? {
                    Err(error) if self.should_defer_to_peers(Some(&error)) => {}
                    Err(error) => return Err(self.failed(&error)),
                    Ok(()) => return Ok(()),
                }
            }
            wait(&mut pause).await;
        }
    }

    /// Fetches a blob from the registry under this node's permit. The outer error is fatal; after an inner error,
    /// another node may still succeed.
    async fn blob_from_registry(
        &self,
        blob: &Descriptor,
        mut permit: Option<DownloadPermit>,
        report: Option<Report<'_>>,
    ) -> Result<Result<(), RequestError>> {
        let what = || format!("blob {}", blob.digest);
        let mut ingest = self.store.ingest(blob.size)?;
        let mut attempts = Backoff::default();
        loop {
            let before = ingest.size();
            let error = match self.transfer(blob, &mut ingest, permit.as_mut(), report).await? {
                Ok(()) => break,
                Err(error) => error,
            };
            if ingest.size() > before {
                // A slow transfer may continue as long as it makes progress.
                attempts = Backoff::default();
            }
            tracing::info!("{} was interrupted at {} bytes: {error}", what(), ingest.size());
            // The registry was reachable a moment ago, so any connection failure may be transient.
            let is_transient = error.is_transient() || matches!(error, RequestError::Unreachable { .. });
            if !is_transient || self.should_defer_to_peers(Some(&error)) || !attempts.retry(&error).await {
                return Ok(Err(error));
            }
        }
        if ingest.size() != blob.size {
            return rejected(
                what(),
                format!("size mismatch: got {} bytes, expected {}", ingest.size(), blob.size),
            );
        }
        let digest = blob.digest.clone();
        self.workers.run(move || ingest.commit(Some(&digest))).await?;
        if let Some(permit) = permit {
            permit.fetched();
        }
        Ok(Ok(()))
    }

    /// Appends the received bytes to `ingest`. The outer error is fatal; the inner one is retryable.
    async fn transfer(
        &self,
        blob: &Descriptor,
        ingest: &mut Ingest,
        mut permit: Option<&mut DownloadPermit>,
        report: Option<Report<'_>>,
    ) -> Result<Result<(), RequestError>> {
        let mut stream = match self.remote.blob(&blob.digest, ingest.size()).await {
            Ok(stream) => stream,
            Err(request_error) => return Ok(Err(request_error)),
        };
        if stream.from != ingest.size() {
            ingest.restart().io_context(|| "restart a blob".into())?;
        }
        loop {
            let chunk = match self.remote.next(&mut stream).await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(Ok(())),
                Err(request_error) => return Ok(Err(request_error)),
            };
            match ingest.write_all(&chunk) {
                Ok(()) => {
                    ingest.announce(&blob.digest);
                    if let Some(permit) = permit.as_mut() {
                        permit.coming();
                    }
                }
                Err(error) if is_disk_error(&error) => {
                    return Err(error).io_context(|| format!("store blob {}", blob.digest));
                }
                Err(_) => {
                    return rejected(
                        format!("blob {}", blob.digest),
                        format!("larger than its declared size of {} bytes", blob.size),
                    );
                }
            }
            if let Some(report) = report {
                report(Progress::Downloading {
                    layer: blob.digest.clone(),
                    done: ingest.size(),
                    total: blob.size,
                });
            }
        }
    }
}

/// Formats a registry error, with a hint on how to fix it.
pub(super) fn error_message(error: &RequestError, host: &str) -> String {
    match error {
        RequestError::Denied { .. } => format!("{error} (run `rswarm login {host}` on this node)"),
        other => other.to_string(),
    }
}

/// Sleeps for the backoff delay, and doubles it.
async fn wait(pause: &mut Duration) {
    tokio::time::sleep(*pause).await;
    *pause = (*pause * 2).min(BACKOFF_MAX);
}
