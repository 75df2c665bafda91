//! Builds images from Dockerfiles on one node, with its executor and image store. `docs/design/builds.md` explains the
//! cache.
//!
//! A build is mostly file I/O, so it runs on threads of its own, one for each stage. They wait for the client and for
//! containers through the build's `Session`, which also cancels them.

mod build;
mod cache;
mod commit;
mod context;
mod copy;
mod download;
mod export;
mod files;
mod images;
mod node;
mod progress;
mod rootfs;
mod run;
mod serve;
mod session;
mod settings;
mod stage;
mod step;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use rswarm_containers::executor::Executor;
use rswarm_containers::image::Store;
use rswarm_proto::v1 as pb;
use tokio::sync::{Semaphore, mpsc};

use cache::{Cache, Partitions};
pub use node::{Node, StepNetwork};

/// The prefix of the builder's container IDs and image leases. No task ID has it.
const ID_PREFIX: &str = "build-";
/// The number of concurrent builds; others wait.
const BUILDS_MAX: usize = 32;
/// The lower bound on the number of steps that may run at once. It applies even with fewer CPUs, because steps often
/// wait for the network.
const CONCURRENT_STEPS_MIN: usize = 4;

/// The settings of a builder.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cache's directory, on the same file system as the executor's containers.
    pub directory: PathBuf,
    /// The cache's size budget; by default a tenth of the disk, and at most 20 GiB.
    pub cache_bytes_max: Option<u64>,
    /// The default memory limit of a step.
    pub memory_bytes: u64,
}

/// The builder of this node. Clones share their state.
#[derive(Clone)]
pub struct Builder {
    executor: Executor,
    images: Store,
    cache: Arc<Cache>,
    caches: Arc<Partitions>,
    memory_bytes: u64,
    build_slots: Arc<Semaphore>,
    step_slots: Arc<Semaphore>,
}

/// Whether a container or an image lease belongs to the builder.
pub fn is_builder_owned(container_id: &str) -> bool {
    container_id.starts_with(ID_PREFIX)
}

impl Builder {
    /// Opens the cache, and removes what the builds of an earlier daemon left behind.
    pub fn open(config: Config, executor: Executor, images: Store) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            for container in executor.list().iter().filter(|container| is_builder_owned(&container.id)) {
                if let Err(error) = executor.remove(&container.id).await {
                    tracing::warn!("cannot remove a step of an interrupted build: {error}");
                }
            }
            let open = move || {
                images
                    .leases()?
                    .keys()
                    .filter(|holder| is_builder_owned(holder))
                    .try_for_each(|holder| images.release(holder))?;
                let caches =
                    Partitions::open(&config.directory, config.cache_bytes_max).with_context(|| {
                        format!("cannot open the build cache in {}", config.directory.display())
                    })?;
                Ok(Self {
                    executor,
                    images,
                    cache: caches.shared.clone(),
                    caches: Arc::new(caches),
                    memory_bytes: config.memory_bytes,
                    build_slots: Arc::new(Semaphore::new(BUILDS_MAX)),
                    step_slots: Arc::new(Semaphore::new(cpu_count().max(CONCURRENT_STEPS_MIN))),
                })
            };
            tokio::task::spawn_blocking(open).await?
        })
    }

    /// Returns the builder for a namespace's private images, which has its own cache, or the builder for shared images
    /// if `namespace` is `None`. This call blocks.
    pub fn for_namespace(&self, namespace: Option<&str>) -> Result<Self> {
        let cache = match namespace {
            Some(namespace) => self.caches.open_private(namespace).context("cannot open the build cache")?,
            None => self.caches.shared.clone(),
        };
        Ok(Self { images: self.images.in_namespace(namespace), cache, ..self.clone() })
    }

    /// Lists the namespaces whose build caches are not empty. This call blocks.
    pub fn cached_namespaces(&self) -> Vec<String> {
        self.caches.namespaces()
    }

    /// Starts a build, as described in `builds.proto`.
    pub fn build(
        &self,
        node: Arc<dyn Node>,
        input: BoxStream<'static, pb::BuildInput>,
    ) -> mpsc::Receiver<pb::BuildOutput> {
        let (output, receiver) = mpsc::channel(64);
        let builder = self.clone();
        tokio::spawn(async move {
            let Some((session, start)) = session::Session::accept(input, output).await else { return };
            let slot = builder.build_slots.clone().acquire_owned().await;
            // Use a dedicated thread instead of Tokio's blocking pool, which the runtime waits for when the daemon
            // shuts down.
            let thread = std::thread::Builder::new().name("build".into());
            let started = thread.spawn(move || {
                let _slot = slot;
                serve::serve(&builder, &*node, &session, &start);
            });
            if let Err(error) = started {
                tracing::error!("cannot start a build: {error}");
            }
        });
        receiver
    }

    /// Lists the cache records of this builder's namespace, or of all caches if it has no namespace. This call blocks.
    pub fn list_cache(&self) -> pb::BuildCacheRecords {
        if self.images.namespace().is_some() { self.cache.list() } else { self.caches.list() }
    }

    /// Removes cache records that no build is using, and returns them. This call blocks.
    pub fn prune_cache(&self, request: &pb::PruneBuildCacheRequest) -> pb::BuildCacheRecords {
        if self.images.namespace().is_some() { self.cache.prune(request) } else { self.caches.prune(request) }
    }

    /// Saves a container's files as an image. `image_holder` names the lease on the container's image. Pausing the
    /// container is up to the caller.
    pub fn commit(
        &self,
        container_id: &str,
        image_holder: String,
        options: pb::CommitOptions,
    ) -> BoxFuture<'static, Result<pb::BuildResult>> {
        let builder = self.clone();
        let id = container_id.to_owned();
        Box::pin(async move {
            tokio::task::spawn_blocking(move || commit::commit(&builder, &id, &image_holder, &options))
                .await?
        })
    }
}

fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn random_id() -> String {
    let mut bytes = [0; 12];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .expect("supported kernels have getrandom");
    hex(&bytes)
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// Locks a mutex and ignores poisoning, so that a panic in one build does not fail the others.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
