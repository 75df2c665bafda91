//! Facts about this machine: its name, its capacity, and its limits.

use crate::host::HostServices;
use rswarm_containers::cdi::DeviceRegistry;
use rswarm_control::level;
use rswarm_control::model::{Description, GenericResource, GenericResources, Resources};
use rswarm_control::util::huge_pages::kind;
use rswarm_netoverlay::peer::Underlay;
use rswarm_shim::huge_pages;
use std::time::Duration;

/// The machine's hostname.
pub fn hostname() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .unwrap_or_else(|| "unknown".into())
}

/// The machine's description for the managers: capacity, platform, and warnings. `underlay` is the network
/// that connects it to other nodes.
pub async fn describe(host_services: &HostServices, underlay: Underlay) -> Description {
    let devices = DeviceRegistry::load_or_cached(&host_services.config.cdi_spec_dirs).await;
    let kernel = nix::sys::utsname::uname().ok();
    let shared = host_services
        .config
        .shared_paths
        .iter()
        .cloned()
        .chain(rswarm_containers::host_path::network_mounts());
    let panic_warning = crate::supervisor::panic_warning();
    Description {
        capacity: lab_capacity()
            .unwrap_or(Resources { nano_cpus: nano_cpus(), memory_bytes: memory_bytes() }),
        os: std::env::consts::OS.into(),
        arch: std::env::consts::ARCH.into(),
        kernel: kernel.map(|names| names.release().to_string_lossy().into_owned()).unwrap_or_default(),
        engine_version: env!("CARGO_PKG_VERSION").into(),
        warnings: crate::doctor::cgroups::cgroup_condition(&host_services.executor)
            .map(|condition| condition.to_string())
            .into_iter()
            .chain(host_services.config.obsolete_key_warnings.iter().cloned())
            .chain(devices.warnings.iter().cloned())
            .chain(panic_warning.clone())
            .collect(),
        panic_warning: panic_warning.unwrap_or_default(),
        labels: host_services.config.labels.clone(),
        // Resources from the configuration file override detected ones.
        generic: devices
            .allocatable_resources()
            .into_iter()
            .chain(huge_pages(huge_pages::supported_sizes(), |size| huge_pages::page_counts(size).0))
            .chain(host_services.config.generic_resources.clone())
            .collect(),
        devices: devices.names(),
        level: max_feature_level(),
        packet_max: underlay.packet_max().into(),
        shutting_down: false,
        restarting: false,
        routes: crate::doctor::routes::read().await.unwrap_or_default(),
        shared_paths: shared.map(|path| path.to_string_lossy().into_owned()).collect(),
    }
}

/// The machine's huge pages, as resources that tasks can reserve.
fn huge_pages(sizes: Vec<u64>, count: impl Fn(u64) -> u64) -> GenericResources {
    let resources = sizes.into_iter().map(|size| (kind(size), GenericResource::Count(count(size))));
    resources.filter(|(_, inventory)| !inventory.is_empty()).collect()
}

/// For mixed-version tests: caps the feature level that this daemon reports.
const LEVEL_MAX_ENV_VAR: &str = "RSWARM_LEVEL_MAX";

/// The highest feature level of the Raft log that this daemon supports.
pub fn max_feature_level() -> u32 {
    let max = std::env::var(LEVEL_MAX_ENV_VAR).ok().and_then(|text| text.parse().ok());
    max.map_or(level::LATEST, |max: u32| max.clamp(level::OLDEST, level::LATEST))
}

/// For tests: the stability period of a cluster that this daemon creates, such as `200ms`.
const STABILITY_PERIOD_ENV_VAR: &str = "RSWARM_STABILITY_PERIOD";

/// The stability period of a new cluster; `None` for the default.
///
/// # Errors
/// If the variable is not a duration, or the daemon's feature level has no such setting.
pub fn stability_period() -> anyhow::Result<Option<Duration>> {
    let Ok(text) = std::env::var(STABILITY_PERIOD_ENV_VAR) else { return Ok(None) };
    let needed = level::STABILITY_PERIOD;
    anyhow::ensure!(max_feature_level() >= needed, "{STABILITY_PERIOD_ENV_VAR} needs feature level {needed}");
    let period = rswarm_formats::short::parse_duration(&text)
        .map_err(|error| anyhow::anyhow!("invalid {STABILITY_PERIOD_ENV_VAR}: {error}"))?;
    Ok(Some(period))
}

/// The capacity of a lab node, which shares its machine with others: `RSWARM_LAB_CAPACITY` holds nano-CPUs and bytes
/// of memory. Only labs set it.
fn lab_capacity() -> Option<Resources> {
    parse_lab_capacity(&std::env::var("RSWARM_LAB_CAPACITY").ok()?)
}

fn parse_lab_capacity(text: &str) -> Option<Resources> {
    let (cpus, memory) = text.split_once(' ')?;
    Some(Resources { nano_cpus: cpus.parse().ok()?, memory_bytes: memory.parse().ok()? })
}

fn cpu_count() -> u64 {
    std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64)
}

/// Disables transparent huge pages for this process, because the daemon's many small allocations would double its
/// memory usage. Children inherit the setting; a container's shim resets it.
pub fn disable_transparent_huge_pages() -> std::io::Result<()> {
    Ok(nix::sys::prctl::set_thp_disable(true)?)
}

/// Keeps this process's own memory, which may hold secrets, out of its core dumps. Children inherit the setting; a
/// container's shim resets it.
pub fn exclude_memory_from_core_dumps() -> std::io::Result<()> {
    rswarm_shim::include_memory_in_core_dumps(false)
}

/// Raises this process's limit of open files to its maximum: a leader holds a connection to every node.
/// Containers have a limit of their own.
pub fn raise_file_limit() -> std::io::Result<()> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?)
}

/// The machine's memory, in bytes.
pub fn memory_bytes() -> u64 {
    crate::machine_load::memory_total_and_used().0
}

/// The machine's CPU capacity, in nano-CPUs.
pub fn nano_cpus() -> u64 {
    cpu_count() * 1_000_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_reservable_by_size() {
        let there = huge_pages(vec![2 << 20, 1 << 30], |size| if size == 2 << 20 { 8 } else { 0 });
        assert_eq!(there, [("hugepages-2MB".to_owned(), GenericResource::Count(8))].into());
    }

    #[test]
    fn a_capacity_that_cannot_be_read_is_that_of_the_machine() {
        let two = Resources { nano_cpus: 2_000_000_000, memory_bytes: 1 << 30 };
        assert_eq!(parse_lab_capacity("2000000000 1073741824"), Some(two));
        for nonsense in ["", "2", "2 ", "two one", "-1 5"] {
            assert_eq!(parse_lab_capacity(nonsense), None, "{nonsense}");
        }
    }
}
