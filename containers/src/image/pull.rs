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

use super::attempts::Attempts;
use super::incoming::Follower;
use super::load::{Descriptor, Manifest, UNPACKERS, distinct};
use super::lookup::Silent;
use super::neighbours::{Brought, Neighbourhood, Turn};
use super::registry::{Remote, Trouble};
use super::scratch::{Adding, Ingest, is_disk};
use super::store::DOCUMENT_MAX;
use super::{
    Digest, Doing, Error, Image, Platform, Reference, Registries, Result, Store, credentials, refused,
};

/// Blobs fetched at the same time; the number is Docker's.
pub(super) const DOWNLOADS: usize = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// How long a node that the registry refuses, or does not answer, waits for other nodes to fetch the image:
/// from the beginning, and since another node last sent it a blob.
const OTHERS_BEGIN: Duration = Duration::from_secs(5);
const OTHERS_GO_ON: Duration = Duration::from_secs(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The most layers of an image, more than overlayfs can stack.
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

/// The most platforms of an image that are recorded.
const PLATFORMS_MAX: usize = 32;

impl Store {
    /// Pulls an image, or the parts of it that are missing, and returns it. The built-in image is not pulled.
    ///
    /// `report` is called often, from several threads. Blobs and layers are checked against their digests. If
    /// the future is dropped, complete blobs stay until the next sweep.
    ///
    /// # Errors
    /// [`Error::Registry`] if the registry cannot be reached, does not have the image or refuses it;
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

    /// The future is boxed, so that this crate compiles it, and not each one that awaits it, for each kind of `report`.
    fn fetch<'a>(
        &'a self,
        platform: &'a Platform,
        reference: &'a Reference,
        registries: &'a Registries,
        only_near: bool,
        report: Report<'a>,
    ) -> BoxFuture<'a, Result<Image>> {
        Box::pin(self.fetch_from_any(platform, reference, registries, only_near, report))
    }

    async fn fetch_from_any(
        &self,
        platform: &Platform,
        reference: &Reference,
        registries: &Registries,
        only_near: bool,
        report: Report<'_>,
    ) -> Result<Image> {
        if super::is_builtin(reference) {
            let (store, reference) = (self.clone(), reference.clone());
            return Workers::default().run(move || store.builtin(&reference)).await;
        }
        let turn = self.turn(reference);
        let _turn = turn.lock().await;
        let workers = Workers::adding(self).await?;
        let mut result = Err(Error::NotFound(reference.to_string()));
        for host in registries.hosts(reference.registry()) {
            if host != reference.registry() && registries.silent.words(&host).is_some() {
                continue;
            }
            let source = Source::connect(self, &host, reference, registries, &workers).await;
            result = match source {
                Ok(mut source) => {
                    source.neighbourhood = self.inner.neighbourhood.load_full();
                    source.only_near = only_near;
                    self.pull_from(&source, platform, report).await
                }
                Err(error) => Err(error),
            };
            match &result {
                Err(error) if host != reference.registry() => {
                    tracing::info!("mirror {host} did not help: {error}")
                }
                _ => break,
            }
        }
        workers.finish().await;
        if matches!(&result, Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::StorageFull)
        {
            self.inner.did_not_fit.store(Some(Arc::new(reference.clone())));
        }
        if result.is_err() {
            let store = self.clone();
            Workers::default().run(move || store.sweep()).await?;
        }
        result
    }

    /// The lock that allows one pull of a name at a time.
    fn turn(&self, reference: &Reference) -> Arc<tokio::sync::Mutex<()>> {
        let mut pulls = self.inner.pulls.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        pulls.retain(|_, turn| turn.strong_count() > 0);
        if let Some(turn) = pulls.get(reference).and_then(std::sync::Weak::upgrade) {
            return turn;
        }
        let turn = Arc::default();
        pulls.insert(reference.clone(), Arc::downgrade(&turn));
        turn
    }

    async fn pull_from(&self, source: &Source<'_>, platform: &Platform, report: Report<'_>) -> Result<Image> {
        let (reference, workers) = (source.reference, source.workers);
        let (top, mut manifest) = source.manifest(None).await?;
        let mut digest = top.clone();
        if manifest.config.is_none() {
            let what = format!("image `{}`", reference.familiar());
            digest = manifest.for_machine(&what, platform)?.digest.clone();
            (_, manifest) = source.manifest(Some(&digest)).await?;
        }
        let Some(config) = manifest.config.clone() else {
            return refused(format!("manifest {digest}"), "it is not an image's manifest");
        };
        if manifest.layers.len() > LAYERS_MAX {
            return refused(format!("manifest {digest}"), format!("it has more than {LAYERS_MAX} layers"));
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
            let why =
                format!("it has {} layers, its configuration {}", manifest.layers.len(), diff_ids.len());
            return refused(format!("manifest {digest}"), why);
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
        if source.neighbourhood.is_some() {
            // In a different order on each node, so that nodes that pull the same image at once can copy from
            // each other.
            let chance = RandomState::new();
            layers.sort_by_cached_key(|(layer, _)| chance.hash_one(layer.digest.as_str()));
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
        let (begun, workers) = (AtomicBool::new(false), source.workers);
        let mut early = pin!(async {
            let coming = Follower::new(self.comes(&layer.digest).await, Handle::current());
            begun.store(true, Ordering::Relaxed);
            let (store, blob, diff_id) = (self.clone(), layer.digest.clone(), diff_id.clone());
            workers.run(move || store.unpack_as_it_comes(coming, &blob, &diff_id)).await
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
            None if begun.load(Ordering::Relaxed) => early.await,
            None => return Ok(false),
        };
        // On an error, the caller unpacks the complete blob again, and reports what is wrong.
        Ok(done.is_ok())
    }
}

/// Runs blocking work on the disk. The right to add to the store is held until all work has ended, even if
/// the pull is dropped meanwhile.
#[derive(Default)]
pub(super) struct Workers {
    adding: Option<Arc<Adding>>,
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
                    Err(std::io::Error::other("this program is shutting down")).doing(|| "finish".into())
                }
            },
        }
    }

    /// Waits for work that goes on after a failure, then gives up the right to add.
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
    neighbourhood: Option<Arc<Neighbourhood>>,
    /// Only other nodes are asked, and not the registry.
    only_near: bool,
    silent: Silent,
    begun: Instant,
    /// The time at which another node last sent a part of the image.
    helped: Mutex<Option<Instant>>,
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
        let (silent, begun, helped) = (registries.silent.clone(), Instant::now(), Mutex::default());
        let (neighbourhood, only_near) = (None, false);
        Ok(Self { store, reference, remote, host, workers, neighbourhood, only_near, silent, begun, helped })
    }

    /// The image's tag or digest within its repository.
    pub fn name(&self) -> String {
        match self.reference.digest() {
            Some(digest) => digest.to_string(),
            None => self.reference.tag().unwrap_or("latest").to_owned(),
        }
    }

    /// The error for the user. A registry that has failed slowly is not asked again for a while.
    pub fn failed(&self, trouble: &Trouble) -> Error {
        let error = Error::Registry {
            act: format!("pull `{}` from", self.reference.familiar()),
            registry: self.host.into(),
            why: words(trouble, self.host),
        };
        if matches!(trouble, Trouble::Unreachable { .. } | Trouble::Broken(_)) {
            self.silent.failed(self.host, self.begun.elapsed(), &error.to_string());
        }
        error
    }

    /// Whether another node, which may have credentials or a route to the registry, could be fetching the
    /// blobs that this one needs.
    fn others_may(&self) -> bool {
        let helped = *self.helped.lock().unwrap_or_else(PoisonError::into_inner);
        self.neighbourhood.is_some()
            && match helped {
                Some(at) => at.elapsed() < OTHERS_GO_ON,
                None => self.begun.elapsed() < OTHERS_BEGIN,
            }
    }

    /// Whether to leave a blob to other nodes, because the registry refuses or does not answer this one.
    /// `trouble` is the registry's error; none before it is asked. The caller then gives up its turn, pauses,
    /// and asks the other nodes again.
    fn is_for_others(&self, trouble: Option<&Trouble>) -> bool {
        let ours_alone = match trouble {
            Some(trouble) => matches!(trouble, Trouble::Denied { .. } | Trouble::Unreachable { .. }),
            None => self.silent.words(self.host).is_some(),
        };
        // After a mirror has failed, the registry itself is asked.
        ours_alone && self.host == self.reference.registry() && self.others_may()
    }

    /// Whether to repeat the request for a manifest. A mirror that cannot be reached is not waited for, because
    /// the registry is asked next. If the digest is known, other nodes may have the manifest.
    fn is_worth_a_wait(&self, trouble: &Trouble, is_known: bool) -> bool {
        let is_mirror = self.host != self.reference.registry();
        let is_next_asked = is_mirror && matches!(trouble, Trouble::Unreachable { .. });
        trouble.may_pass() && !is_next_asked && !(is_known && self.is_for_others(Some(trouble)))
    }

    /// Fetches and stores the manifest for the reference, or the one with the given digest.
    async fn manifest(&self, digest: Option<&Digest>) -> Result<(Digest, Manifest)> {
        let name = digest.map_or_else(|| self.name(), ToString::to_string);
        let mut pause = FIRST_PAUSE;
        let (bytes, turn) = loop {
            let turn = match digest.or(self.reference.digest()) {
                Some(digest) => match self.near(digest, None, None).await? {
                    Brought::Here => {
                        let (store, digest) = (self.store.clone(), digest.clone());
                        let read = move || {
                            let manifest =
                                Manifest::parse(&format!("manifest {digest}"), &store.document(&digest)?)?;
                            Ok((digest, manifest))
                        };
                        return self.workers.run(read).await;
                    }
                    Brought::Not(turn) => turn,
                },
                None => None,
            };
            let is_known = digest.or(self.reference.digest()).is_some();
            if !(is_known && self.is_for_others(None)) {
                match self.manifest_there(&name, is_known).await {
                    Ok(bytes) => break (bytes, turn),
                    Err(trouble) if is_known && self.is_for_others(Some(&trouble)) => {}
                    Err(trouble) => return Err(self.failed(&trouble)),
                }
            }
            drop(turn);
            wait(&mut pause).await;
        };
        let got = Digest::of(&bytes);
        if let Some(expected) = digest.or(self.reference.digest()).filter(|expected| **expected != got) {
            return refused(
                format!("manifest {expected}"),
                format!("the registry sent one with another digest ({got})"),
            );
        }
        let manifest = Manifest::parse(&format!("manifest {got}"), &bytes)?;
        let store = self.store.clone();
        self.workers.run(move || store.put_document(&bytes)).await?;
        if let Some(turn) = turn {
            turn.fetched();
        }
        Ok((got, manifest))
    }

    /// Fetches a manifest from the registry.
    async fn manifest_there(&self, name: &str, is_known: bool) -> Result<Vec<u8>, Trouble> {
        let mut attempts = Attempts::default();
        loop {
            match self.remote.manifest(name).await {
                Err(trouble)
                    if self.is_worth_a_wait(&trouble, is_known) && attempts.again(&trouble).await => {}
                answer => return answer,
            }
        }
    }

    /// Copies a blob from another node, if one has it.
    async fn near(&self, digest: &Digest, size: Option<u64>, report: Option<Report<'_>>) -> Result<Brought> {
        let Some(at) = &self.neighbourhood else { return Ok(Brought::Not(None)) };
        let brought = at.bring(self.store, self.workers, digest, size, report).await?;
        if self.only_near && matches!(brought, Brought::Not(_)) {
            return Err(Error::NotFound(digest.to_string()));
        }
        if matches!(brought, Brought::Here) {
            *self.helped.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        Ok(brought)
    }

    /// The platforms of an image, in order, from its index or its only configuration.
    pub async fn platforms(&self, digest: &Digest) -> Result<Vec<model::Platform>> {
        let (_, manifest) = self.manifest(Some(digest)).await?;
        let said: Vec<Platform> = match manifest.config {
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
        let mut platforms: Vec<model::Platform> = said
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
            return refused(what(), format!("it has {} bytes, more than {max}", blob.size));
        }
        let mut pause = FIRST_PAUSE;
        loop {
            let Brought::Not(turn) = self.near(&blob.digest, Some(blob.size), report).await? else {
                return Ok(());
            };
            if self.is_for_others(None) {
                drop(turn);
            } else {
                match self.blob_there(blob, turn, report).await? {
                    Err(trouble) if self.is_for_others(Some(&trouble)) => {}
                    Err(trouble) => return Err(self.failed(&trouble)),
                    Ok(()) => return Ok(()),
                }
            }
            wait(&mut pause).await;
        }
    }

    /// Fetches a blob from the registry during this node's turn. The outer error is final; after the inner
    /// one, another node may still succeed.
    async fn blob_there(
        &self,
        blob: &Descriptor,
        mut turn: Option<Turn>,
        report: Option<Report<'_>>,
    ) -> Result<Result<(), Trouble>> {
        let what = || format!("blob {}", blob.digest);
        let mut ingest = self.store.ingest(blob.size)?;
        let mut attempts = Attempts::default();
        loop {
            let before = ingest.size();
            let trouble = match self.transfer(blob, &mut ingest, turn.as_mut(), report).await? {
                Ok(()) => break,
                Err(trouble) => trouble,
            };
            if ingest.size() > before {
                // A slow transfer may continue as long as it makes progress.
                attempts = Attempts::default();
            }
            tracing::info!("{} was interrupted at {} bytes: {trouble}", what(), ingest.size());
            // The registry was there a moment ago, so any failure to connect may pass.
            let may_pass = trouble.may_pass() || matches!(trouble, Trouble::Unreachable { .. });
            if !may_pass || self.is_for_others(Some(&trouble)) || !attempts.again(&trouble).await {
                return Ok(Err(trouble));
            }
        }
        if ingest.size() != blob.size {
            return refused(what(), format!("it has {} bytes instead of {}", ingest.size(), blob.size));
        }
        let digest = blob.digest.clone();
        self.workers.run(move || ingest.commit(Some(&digest))).await?;
        if let Some(turn) = turn {
            turn.fetched();
        }
        Ok(Ok(()))
    }

    /// Appends the arriving bytes to `ingest`. The outer error is final; after the inner one, the transfer
    /// may be tried again.
    async fn transfer(
        &self,
        blob: &Descriptor,
        ingest: &mut Ingest,
        mut turn: Option<&mut Turn>,
        report: Option<Report<'_>>,
    ) -> Result<Result<(), Trouble>> {
        let mut stream = match self.remote.blob(&blob.digest, ingest.size()).await {
            Ok(stream) => stream,
            Err(trouble) => return Ok(Err(trouble)),
        };
        if stream.from != ingest.size() {
            ingest.restart().doing(|| "restart a blob".into())?;
        }
        loop {
            let chunk = match self.remote.next(&mut stream).await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(Ok(())),
                Err(trouble) => return Ok(Err(trouble)),
            };
            match ingest.write_all(&chunk) {
                Ok(()) => {
                    ingest.show(&blob.digest);
                    if let Some(turn) = turn.as_mut() {
                        turn.coming();
                    }
                }
                Err(error) if is_disk(&error) => {
                    return Err(error).doing(|| format!("store blob {}", blob.digest));
                }
                Err(_) => {
                    return refused(
                        format!("blob {}", blob.digest),
                        format!("it has more than the {} bytes it should", blob.size),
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

/// A registry's error, with the cure for the user.
pub(super) fn words(trouble: &Trouble, host: &str) -> String {
    match trouble {
        Trouble::Denied { .. } => format!("{trouble} (`rswarm login {host}` on this node keeps them)"),
        other => other.to_string(),
    }
}

/// Pauses, and doubles the pause for the next time.
async fn wait(pause: &mut Duration) {
    tokio::time::sleep(*pause).await;
    *pause = (*pause * 2).min(PAUSE_MAX);
}
