//! Resource usage of running containers, read directly from the kernel rather than through their shims. Usage is polled
//! every few seconds, so the cgroup and `/proc` files stay open until a container exits.

use rswarm_shim::protocol::{LAUNCH_FILE, LaunchOptions};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rswarm_shim::cgroup::{OpenFiles, UsageReader};
use rswarm_shim::protocol::RunningRecord;
use rswarm_shim::reread_file;
use rustix::process::{Resource, getrlimit};

use super::entry::ContainerEntry;
use super::{Cgroup, Executor, Result, State, Usage, run_blocking};

/// The maximum number of containers whose statistics files stay open, since each file takes more than a page of kernel
/// memory. For any further containers, the files are reopened for each measurement.
const CACHED_CONTAINERS_MAX: usize = 250;
/// The maximum number of open files per container.
const FILES_PER_CONTAINER: usize = 16;
/// The number of files kept open is limited to `RLIMIT_NOFILE` divided by this value.
const NOFILE_DIVISOR: usize = 4;

/// The traffic of a container's network interfaces, excluding loopback. It is zero for a container on the host network,
/// whose interfaces are not its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkTraffic {
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
}

/// A sample of CPU, memory and process usage. The other fields of [`Usage`] may be missing.
#[derive(Clone, Debug, Default)]
pub struct UsageSample {
    /// The total usage of all containers and their shims; `None` without cgroups.
    pub total: Option<Usage>,
    /// The usage of each running container. The containers of a sandbox have one entry, under its ID.
    pub by_container: BTreeMap<String, Usage>,
}

/// Cached handles to the cgroup and `/proc` files that report a container's resource usage.
#[derive(Default)]
pub(super) struct StatFiles(Mutex<UsageFiles>);

#[derive(Default)]
struct UsageFiles {
    cgroup_files: OpenFiles,
    network_devices: NetworkDevices,
}

/// The network devices of a container.
#[derive(Default)]
enum NetworkDevices {
    #[default]
    Unknown,
    /// The container uses the host network.
    HostNetwork,
    /// The container's open `/proc/<pid>/net/dev`, which keeps the network namespace alive.
    Own(File),
}

impl StatFiles {
    fn lock(&self) -> MutexGuard<'_, UsageFiles> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the cached files, then calls `end` with the lock still held. Recording the container's exit in `end`
    /// ensures that the files are not reopened.
    pub(super) fn close<T>(&self, end: impl FnOnce() -> T) -> T {
        let mut files = self.lock();
        *files = UsageFiles::default();
        end()
    }
}

impl ContainerEntry {
    /// Calls `read` with the container's open files. Returns `None` if it is not running.
    fn read<T>(&self, read: impl FnOnce(&RunningRecord, Option<&Cgroup>, &mut UsageFiles) -> T) -> Option<T> {
        let mut files = self.stat_files.lock();
        let State::Running(running) = self.state() else { return None };
        Some(read(&running, self.meta.cgroup.as_ref(), &mut files))
    }

    /// Calls `read` with a usage reader for the container's cgroup. Returns `None` if the container is not running or
    /// has no cgroup.
    fn with_usage_reader<T>(&self, read: impl FnOnce(&mut UsageReader<'_>) -> T) -> Option<T> {
        self.read(|_, group, files| Some(read(&mut group?.usage_reader(&mut files.cgroup_files)))).flatten()
    }
}

impl Executor {
    /// The CPU, memory and process usage of containers, as far as the kernel reports it.
    pub async fn sample_usage(&self) -> UsageSample {
        let executor = self.clone();
        run_blocking(move || {
            let path = executor.inner.config.cgroup_parent.clone();
            let parent_cgroup = executor.inner.cgroup_layout.clone().map(|layout| Cgroup { layout, path });
            UsageSample {
                // This cgroup may be removed and recreated, so its files are not cached.
                total: parent_cgroup
                    .map(|parent_cgroup| parent_cgroup.usage_reader(&mut OpenFiles::default()).basic_usage()),
                by_container: executor.sample_containers(),
            }
        })
        .await
    }

    /// The resource usage and traffic of each running container, with PSI only if `pressure` is set.
    pub async fn measure_containers(&self, pressure: bool) -> BTreeMap<String, (Usage, NetworkTraffic)> {
        let measured = move |running: &RunningRecord, group: Option<&Cgroup>, files: &mut UsageFiles| {
            let usage = group.map(|group| {
                let mut usage_reader = group.usage_reader(&mut files.cgroup_files);
                Usage {
                    pressure: pressure.then(|| usage_reader.pressure()).flatten(),
                    ..usage_reader.usage()
                }
            });
            (usage.unwrap_or_default(), files.network_devices.traffic(running))
        };
        let executor = self.clone();
        run_blocking(move || executor.filter_map_entries(|entry| entry.read(measured))).await
    }

    /// For each running container, the number of forks that failed because of its PID limit, and that limit.
    pub async fn pid_limit_hits(&self) -> BTreeMap<String, (u64, u64)> {
        let executor = self.clone();
        run_blocking(move || {
            let entries: Vec<Arc<ContainerEntry>> = executor.lock_entries().values().cloned().collect();
            let running = entries.iter().filter(|entry| matches!(entry.state(), State::Running(_)));
            let hits = |entry: &Arc<ContainerEntry>| {
                Some((entry.id.clone(), entry.meta.cgroup.as_ref()?.pid_limit_hits()?))
            };
            running.filter_map(hits).collect()
        })
        .await
    }

    /// The network traffic of a running container.
    pub async fn traffic(&self, id: &str) -> Result<NetworkTraffic> {
        let running = self.main_process(id)?;
        Ok(run_blocking(move || NetworkDevices::default().traffic(&running)).await)
    }

    /// The disk space of a container's writable layer. This blocks while it visits every file.
    pub fn writable_layer_bytes(&self, id: &str) -> Option<u64> {
        let launch = std::fs::read(self.entry(id).ok()?.directory.join(LAUNCH_FILE)).ok()?;
        let LaunchOptions { upper, .. } = serde_json::from_slice(&launch).ok()?;
        crate::volume::sync::measure_tree(&upper).ok().map(|usage| usage.bytes)
    }

    /// Whether a container's processes are frozen.
    pub fn is_paused(&self, id: &str) -> bool {
        self.entry(id).is_ok_and(|entry| {
            entry.with_usage_reader(|usage_reader| usage_reader.is_frozen()).unwrap_or_default()
        })
    }

    fn sample_containers(&self) -> BTreeMap<String, Usage> {
        let mut samples = self.filter_map_entries(|entry| {
            let usage = entry.with_usage_reader(|usage_reader| usage_reader.basic_usage())?;
            entry.sampled_cpu_ns.fetch_max(usage.cpu_ns, Ordering::Relaxed);
            Some(usage)
        });
        let mut sandboxes: BTreeMap<String, (Usage, bool)> = BTreeMap::new();
        for entry in self.lock_entries().values() {
            let Some(sandbox) = entry.meta.shared_sandbox() else { continue };
            let (sum, is_running) = sandboxes.entry(sandbox.id.clone()).or_default();
            // Include exited containers, so that the sandbox's CPU time never decreases.
            sum.cpu_ns += entry.total_cpu_ns();
            if let Some(usage) = samples.remove(&entry.id) {
                sum.memory_bytes += usage.memory_bytes;
                sum.pids += usage.pids;
                *is_running = true;
            }
        }
        samples.extend(
            sandboxes.into_iter().filter_map(|(id, (sum, is_running))| is_running.then_some((id, sum))),
        );
        samples
    }

    /// Calls `read` for each container, and collects the results that are not `None`.
    fn filter_map_entries<T>(&self, read: impl Fn(&ContainerEntry) -> Option<T>) -> BTreeMap<String, T> {
        let entries: Vec<Arc<ContainerEntry>> = self.lock_entries().values().cloned().collect();
        let cached_max = max_cached_containers(getrlimit(Resource::Nofile).current);
        let mut results = BTreeMap::new();
        for entry in entries {
            let Some(value) = read(&entry) else { continue };
            if results.len() >= cached_max {
                entry.stat_files.close(|| ());
            }
            results.insert(entry.id.clone(), value);
        }
        results
    }
}

/// The number of containers whose files may stay open if this process can open `files_max` files.
fn max_cached_containers(files_max: Option<u64>) -> usize {
    let limit = files_max.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    (limit / NOFILE_DIVISOR / FILES_PER_CONTAINER).min(CACHED_CONTAINERS_MAX)
}

impl NetworkDevices {
    fn for_container(running: &RunningRecord) -> Self {
        let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
        if network(&running.pid.to_string()) == network("self") {
            return Self::HostNetwork;
        }
        File::open(format!("/proc/{}/net/dev", running.pid)).map_or(Self::Unknown, Self::Own)
    }

    fn traffic(&mut self, running: &RunningRecord) -> NetworkTraffic {
        if matches!(self, Self::Unknown) {
            *self = Self::for_container(running);
        }
        let Self::Own(table) = self else { return NetworkTraffic::default() };
        let mut text = Vec::new();
        match reread_file(table, &mut text) {
            Ok(()) => parse_net_dev(&String::from_utf8_lossy(&text)),
            Err(_) => NetworkTraffic::default(),
        }
    }
}

/// Sums the traffic of all devices in `/proc/net/dev`, except loopback.
fn parse_net_dev(table: &str) -> NetworkTraffic {
    let devices =
        table.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim() != "lo");
    devices.fold(NetworkTraffic::default(), |sum, (_, counters)| {
        let mut counters = counters.split_whitespace().map(|field| field.parse().unwrap_or(0));
        let received: Option<u64> = counters.next();
        let sent: Option<u64> = counters.nth(7);
        NetworkTraffic {
            received_bytes: sum.received_bytes + received.unwrap_or(0),
            sent_bytes: sum.sent_bytes + sent.unwrap_or(0),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_shim::cgroup::CgroupLayout;
    use std::path::Path;

    /// Writes cgroup files, each given as controller, name and contents.
    fn write(root: &Path, files: &[(&str, &str, &str)]) {
        for (controller, name, text) in files {
            let directory = root.join(controller).join("web");
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join(name), text).unwrap();
        }
    }

    #[test]
    fn cached_stat_files_report_current_usage_on_cgroup_v1_and_v2() {
        let unified = tempfile::tempdir().unwrap();
        write(
            unified.path(),
            &[
                ("", "cpu.stat", "usage_usec 7\nuser_usec 4\nsystem_usec 3\nnr_periods 2\n"),
                ("", "memory.current", "1000\n"),
                ("", "memory.stat", "anon 300\nfile 600\ninactive_file 200\n"),
                ("", "memory.max", "max\n"),
                ("", "memory.events", "oom 1\noom_kill 2\noom_group_kill 0\n"),
                (
                    "",
                    "io.stat",
                    "8:0 rbytes=1 wbytes=2 rios=3 wios=4\n8:16 rbytes=10 wbytes=20 rios=30 wios=40\n",
                ),
            ],
        );
        let old = tempfile::tempdir().unwrap();
        write(
            old.path(),
            &[
                ("cpuacct", "cpuacct.usage", "7000\n"),
                ("memory", "memory.usage_in_bytes", "1000\n"),
                (
                    "memory",
                    "memory.stat",
                    "cache 1\ntotal_cache 600\ntotal_rss 300\ntotal_inactive_file 200\n",
                ),
                ("memory", "memory.limit_in_bytes", "9223372036854771712\n"),
                ("memory", "memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
                ("cpu", "cpu.stat", "nr_periods 2\n"),
                (
                    "blkio",
                    "blkio.throttle.io_service_bytes",
                    "8:0 Read 1\n8:0 Write 2\n8:16 Read 10\n8:16 Write 20\n",
                ),
                ("blkio", "blkio.throttle.io_serviced", "8:0 Read 33\n8:0 Write 44\nTotal 77\n"),
            ],
        );
        let layout = |unified: Option<&Path>, controllers: &[&str]| CgroupLayout {
            unified: unified.map(Path::to_path_buf),
            unified_controls: unified.is_some(),
            controllers: controllers.iter().map(|name| ((*name).to_owned(), old.path().join(name))).collect(),
        };
        for (layout, used) in [
            (layout(Some(unified.path()), &[]), unified.path().join("web/memory.current")),
            (
                layout(None, &["cpuacct", "memory", "cpu", "blkio"]),
                old.path().join("memory/web/memory.usage_in_bytes"),
            ),
        ] {
            let group = Cgroup { layout, path: "web".into() };
            let mut open = OpenFiles::default();
            let usage = group.usage_reader(&mut open).usage();
            assert_eq!((usage.cpu_ns, usage.periods, usage.oom_kills), (7000, 2, 2));
            assert_eq!(
                (usage.charged_bytes, usage.memory_bytes, usage.memory_limit_bytes),
                (1000, 800, None)
            );
            assert_eq!((usage.anonymous_bytes, usage.cache_bytes, usage.swap_bytes), (300, 600, 0));
            assert_eq!((usage.read_bytes, usage.written_bytes, usage.reads, usage.writes), (11, 22, 33, 44));
            fs::write(used, "900\n").unwrap();
            assert_eq!(group.usage_reader(&mut open).basic_usage().memory_bytes, 700);
        }
    }

    #[test]
    fn the_traffic_is_that_of_all_devices_but_the_loopback() {
        let table = "Inter-|   Receive  |  Transmit\n face |bytes packets|bytes packets\n\
                     lo: 9 1 0 0 0 0 0 0 9 1 0 0 0 0 0 0\n\
                     eth0: 100 1 0 0 0 0 0 0 20 1 0 0 0 0 0 0\n\
                     eth1:1000 1 0 0 0 0 0 0 300 1 0 0 0 0 0 0\n";
        assert_eq!(parse_net_dev(table), NetworkTraffic { received_bytes: 1100, sent_bytes: 320 });
    }

    #[test]
    fn the_cache_uses_a_small_share_of_the_open_file_limit() {
        assert_eq!(max_cached_containers(Some(1024)) * FILES_PER_CONTAINER, 256);
        assert_eq!([None, Some(1 << 20)].map(max_cached_containers), [CACHED_CONTAINERS_MAX; 2]);
    }
}
