//! Resources in use on this node: by the machine, by its tasks, and on its disks. They are measured on request; only
//! CPU and memory usage have a [history].

mod files;
pub mod history;
pub mod ledger;
mod volume_sizes;

use super::task_runner;
pub use files::LayerSizeCache;
use history::History;
use rswarm_base::{machine, machine_load};
use rswarm_containers::executor::{Executor, Usage};
use rswarm_containers::host_path;
use rswarm_containers::image::Store;
use rswarm_containers::volume::VolumeStore;
use rswarm_proto::v1 as pb;
use rswarm_shim::huge_pages;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long CPU usage is sampled.
const CPU_SAMPLE_DURATION: Duration = Duration::from_millis(500);
/// The timeout for measuring disk usage.
const DISK_USAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Collects the resource usage of this node.
pub struct UsageCollector {
    executor: Arc<Executor>,
    images: Arc<Store>,
    volumes: Arc<VolumeStore>,
    layers: Arc<LayerSizeCache>,
    history: Arc<History>,
    run_dir: PathBuf,
}

impl UsageCollector {
    /// Creates a collector. `history` holds earlier measurements, and `run_dir` contains the gateway's sockets.
    pub fn new(
        executor: Arc<Executor>,
        images: Arc<Store>,
        volumes: Arc<VolumeStore>,
        history: Arc<History>,
        run_dir: PathBuf,
    ) -> Self {
        Self { executor, images, volumes, layers: Arc::default(), history, run_dir }
    }

    /// The volume store.
    pub fn volumes(&self) -> Arc<VolumeStore> {
        self.volumes.clone()
    }

    /// Measures resource usage, which takes a little more than half a second, or returns the history
    /// or the gateway's counts.
    pub async fn measure(&self, request: pb::UseRequest) -> pb::NodeUse {
        if request.namespace_seconds > 0 {
            let namespaces = Some(self.history.namespace_usage(request.namespace_seconds));
            let volumes =
                if request.files { self.history.volume_sizes.measure(self.volumes()).await } else { None };
            return pb::NodeUse { namespaces, volumes, ..Default::default() };
        }
        if request.history {
            let history = Some(self.history.to_proto(rswarm_base::clock::now(), request.day));
            let traffic = if request.traffic { self.history.traffic(request.day) } else { Vec::new() };
            return pb::NodeUse { history, traffic, ..Default::default() };
        }
        if request.http {
            let http = Some(rswarm_base::gateway::read_counts(&self.run_dir).await);
            return pb::NodeUse { http, ..Default::default() };
        }
        let disks = {
            let directories = self.measured_directories();
            let layers = self.layers.clone();
            let until = request.files.then(|| Instant::now() + DISK_USAGE_TIMEOUT);
            // Use a separate thread pool for directory walks, which may hang on a file system that is mounted inside a
            // volume.
            let pool = if request.files { "disk usage" } else { "free space" };
            let measured = host_path::run(pool, move || files::measure_disks(&directories, &layers, until));
            rswarm_base::background::spawn(tokio::time::timeout(
                DISK_USAGE_TIMEOUT + host_path::STALL_TIMEOUT,
                measured,
            ))
        };
        let ticks = machine_load::CpuTicks::now();
        let started_at = Instant::now();
        let before = self.executor.sample_usage().await;
        tokio::time::sleep(CPU_SAMPLE_DURATION).await;
        let elapsed = started_at.elapsed();
        let after = self.executor.sample_usage().await;
        let total = pb::Used {
            nano_cpus: machine::nano_cpus(),
            memory_bytes: machine::memory_bytes(),
            pids: machine_load::process_limit_and_count().0,
        };
        let machine = pb::Used {
            nano_cpus: machine_load::CpuTicks::now().used_since(ticks, total.nano_cpus),
            memory_bytes: machine_load::memory_total_and_used().1,
            pids: machine_load::process_limit_and_count().1,
        };
        let tasks = after.total.map(|now| usage_since(&now, before.total.as_ref(), elapsed));
        let each = after.by_container.iter().filter(|_| request.tasks).filter_map(|(id, now)| {
            let task = task_runner::parse_task_id(id)?;
            Some((task.to_string(), usage_since(now, before.by_container.get(id), elapsed)))
        });
        let each = each.collect();
        let disks = match disks.await {
            Ok(Ok(Ok(disks))) => disks,
            _ => Vec::new(),
        };
        let huge_pages = huge_pages::supported_sizes().into_iter().map(|size| {
            let (all, free) = huge_pages::page_counts(size);
            let bytes = |pages: u64| pages.saturating_mul(size);
            pb::HugePagesUse { page_bytes: size, total_bytes: bytes(all), free_bytes: bytes(free) }
        });
        let huge_pages = huge_pages.collect();
        pb::NodeUse {
            machine: Some(machine),
            total: Some(total),
            tasks,
            each,
            disks,
            huge_pages,
            ..Default::default()
        }
    }

    /// The measured directories by name.
    fn measured_directories(&self) -> BTreeMap<&'static str, PathBuf> {
        [
            (files::IMAGES_LABEL, self.images.directory()),
            (files::VOLUMES_LABEL, self.volumes.directory()),
            (files::CONTAINERS_LABEL, &self.executor.containers_dir()),
        ]
        .map(|(name, path)| (name, path.to_path_buf()))
        .into()
    }
}

/// The resources used by a container since `before`; a container that has started since then counts from
/// zero.
fn usage_since(now: &Usage, before: Option<&Usage>, elapsed: Duration) -> pb::Used {
    let cpu_ns = now.cpu_ns.saturating_sub(before.map_or(0, |before| before.cpu_ns));
    let nano_cpus = u128::from(cpu_ns) * 1_000_000_000 / elapsed.as_nanos().max(1);
    pb::Used { nano_cpus: nano_cpus as u64, memory_bytes: now.memory_bytes, pids: now.pids }
}
