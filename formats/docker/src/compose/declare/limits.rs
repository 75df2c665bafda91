//! Resource limits and reservations from legacy keys outside `deploy`. Settings in `deploy` take precedence.

use super::container::parse_string;
use super::{Applied, Cursor, Draft, Key, Noted, Rejected, parse_object, sanitize_for_display};
use crate::short;
use rswarm_control::model::{Bounds, Constraint, Device, IoBound, Resources, Swap, TaskResources, Ulimit};
use std::collections::BTreeMap;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("blkio_config", Applied(|from, into| parse_object(from, &[BLKIO_KEYS], &mut into.resources.bounds)), ""),
    ("cpu_count", Rejected, "Windows only; use `cpus`"),
    ("cpu_percent", Rejected, "Windows only; use `cpus`"),
    ("cpu_period", Applied(|from, into| into.legacy_limits.period = parse_micros(from)), "for `cpu_quota`"),
    ("cpu_quota", Applied(|from, into| into.legacy_limits.quota = parse_micros(from)), "as `cpus`"),
    ("cpu_rt_period", Rejected, "real-time scheduling is not supported; remove this key"),
    ("cpu_rt_runtime", Rejected, "real-time scheduling is not supported; remove this key"),
    ("cpu_shares", Noted, "use `deploy.resources.reservations.cpus` to reserve CPU"),
    ("cpus", Applied(|from, into| into.legacy_limits.limits.nano_cpus = parse_cpu_count(from)), ""),
    ("cpuset", Rejected, "CPU pinning is not supported; use `cpus` to set a limit"),
    ("gpus", Applied(parse_gpus), "devices in NVIDIA's CDI files"),
    ("mem_limit", Applied(|from, into| into.legacy_limits.limits.memory_bytes = parse_byte_size(from)), ""),
    ("mem_reservation", Applied(|from, into| into.legacy_limits.reserved_bytes = parse_byte_size(from)), ""),
    ("mem_swappiness", Rejected, "the kernel decides when to swap; limit the space with `memswap_limit`"),
    (
        "memswap_limit",
        Applied(|from, into| into.legacy_limits.memory_and_swap = from.parse_with(short::parse_swap)),
        "",
    ),
    ("oom_kill_disable", Rejected, "use `oom_score_adj: -1000`, so that the kernel kills others first"),
    ("oom_score_adj", Applied(oom_score_adj), ""),
    ("pids_limit", Applied(|from, into| into.legacy_limits.pids = parse_pids_limit(from)), ""),
    ("platform", Applied(parse_platform), "a constraint on the node's CPU architecture"),
    ("shm_size", Applied(parse_shm_size), ""),
    ("storage_opt", Applied(parse_storage_opt), "`size`"),
    ("ulimits", Applied(|from, into| into.container.options.ulimits = parse_ulimits(from)), ""),
];

/// Resource settings from legacy keys.
#[derive(Default)]
pub(super) struct LegacyLimits {
    limits: Resources,
    reserved_bytes: u64,
    /// The limit of memory and swap space together.
    memory_and_swap: Option<Swap>,
    pids: Option<u64>,
    /// The CPU time that the task may use in each period, in microseconds.
    quota: Option<u64>,
    period: Option<u64>,
}

impl LegacyLimits {
    /// Fills in the settings that `deploy` leaves unset.
    pub(super) fn fill_unset(&self, from: &Cursor<'_>, into: &mut TaskResources) {
        let period = self.period.filter(|period| *period > 0).unwrap_or(100_000);
        let by_quota = self.quota.map_or(0, |quota| quota.saturating_mul(1_000_000_000) / period);
        let set_default = |value: &mut u64, older: u64| {
            if *value == 0 {
                *value = older;
            }
        };
        set_default(&mut into.limits.nano_cpus, self.limits.nano_cpus);
        set_default(&mut into.limits.nano_cpus, by_quota);
        set_default(&mut into.limits.memory_bytes, self.limits.memory_bytes);
        set_default(&mut into.reservations.memory_bytes, self.reserved_bytes);
        into.bounds.pids = into.bounds.pids.or(self.pids);
        let memory = into.limits.memory_bytes;
        match self.memory_and_swap {
            None | Some(Swap::None) => {}
            Some(Swap::Unlimited) => into.bounds.swap = Swap::Unlimited,
            Some(Swap::Bytes(_)) if memory == 0 => from.reject("`memswap_limit` requires `mem_limit`"),
            Some(Swap::Bytes(both)) if both < memory => {
                from.reject("`memswap_limit` includes `mem_limit`, so it cannot be smaller");
            }
            Some(Swap::Bytes(both)) if both == memory => into.bounds.swap = Swap::None,
            Some(Swap::Bytes(both)) => into.bounds.swap = Swap::Bytes(both - memory),
        }
    }
}

pub(super) fn parse_cpu_count(from: &Cursor<'_>) -> u64 {
    from.parse_with(short::parse_cpus).unwrap_or_default()
}

pub(super) fn parse_byte_size(from: &Cursor<'_>) -> u64 {
    from.parse_with(short::parse_bytes).unwrap_or_default()
}

/// A PID limit. As in Docker, -1 and 0 mean unlimited.
pub(super) fn parse_pids_limit(from: &Cursor<'_>) -> Option<u64> {
    from.number::<i64>().map(|pids| u64::try_from(pids).unwrap_or(0))
}

/// A duration, or a number of microseconds.
fn parse_micros(from: &Cursor<'_>) -> Option<u64> {
    from.parse_with(|text| {
        let duration =
            || short::parse_duration(text).map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        text.parse().or_else(|_| if text == "-1" { Ok(0) } else { duration() })
    })
}

fn oom_score_adj(from: &Cursor<'_>, into: &mut Draft) {
    into.container.options.oom_score_adj = from.number().unwrap_or_default();
}

fn parse_shm_size(from: &Cursor<'_>, into: &mut Draft) {
    into.container.options.shm_bytes = Some(parse_byte_size(from)).filter(|bytes| *bytes > 0);
}

fn parse_storage_opt(from: &Cursor<'_>, into: &mut Draft) {
    for (name, value) in from.entries() {
        let bytes = value.parse_with(|text| short::parse_storage_size(&format!("{name}={text}")));
        into.resources.bounds.layer_bytes = bytes.filter(|bytes| *bytes > 0);
    }
}

/// Parses `platform: OS/ARCHITECTURE[/VARIANT]` into a placement constraint.
fn parse_platform(from: &Cursor<'_>, into: &mut Draft) {
    let Some(platform) = from.text().filter(|text| !text.is_empty()) else { return };
    let mut parts = platform.split('/');
    let os = parts.next().unwrap_or_default();
    let arch = parts.next();
    let variant = parts.next();
    if !os.eq_ignore_ascii_case("linux") {
        from.reject(format!(
            "nodes run Linux, not `{}`; use a platform such as linux/amd64",
            sanitize_for_display(os)
        ));
    }
    if variant.is_some() {
        from.warn("the platform variant is ignored: nodes are selected by architecture only");
    }
    if let Some(arch) = arch {
        match format!("node.platform.arch=={arch}").parse::<Constraint>() {
            Ok(constraint) => into.placement.constraints.push(constraint),
            Err(why) => from.reject(why.to_string()),
        }
    }
}

/// Parses ulimits by name. Each is a number, or a mapping with `soft` and `hard`.
pub(super) fn parse_ulimits(from: &Cursor<'_>) -> BTreeMap<String, Ulimit> {
    let mut ulimits = BTreeMap::new();
    for (name, value) in from.entries() {
        let limit = |key: &str| value.get(key).map(|limit| parse_string(&limit)).unwrap_or_default();
        let limits = if value.is_map() {
            format!("{}:{}", limit("soft"), limit("hard"))
        } else {
            parse_string(&value)
        };
        match short::parse_ulimit(&format!("{name}={limits}")) {
            Ok((name, _)) if !Ulimit::NAMES.contains(&name.as_str()) => {
                value.reject(format!("unknown ulimit; expected one of {}", Ulimit::NAMES.join(", ")));
            }
            Ok((name, ulimit)) => {
                ulimits.insert(name, ulimit);
            }
            Err(why) => value.reject(why),
        }
    }
    ulimits
}

/// The keys of `blkio_config`.
pub(super) const BLKIO_KEYS: &[Key<Bounds>] = &[
    (
        "device_read_bps",
        Applied(|from, into| parse_io_rates(from, into, |bound, rate| bound.read_bps = rate)),
        "",
    ),
    ("device_read_iops", Rejected, "limit the bytes instead, with `device_read_bps`"),
    (
        "device_write_bps",
        Applied(|from, into| parse_io_rates(from, into, |bound, rate| bound.write_bps = rate)),
        "",
    ),
    ("device_write_iops", Rejected, "limit the bytes instead, with `device_write_bps`"),
    ("weight", Applied(|from, into| into.io_weight = from.number().unwrap_or_default()), ""),
    ("weight_device", Rejected, "per-device weights are not supported; use `weight`"),
];

fn parse_io_rates(from: &Cursor<'_>, into: &mut Bounds, set: fn(&mut IoBound, u64)) {
    for item in from.items() {
        let (Some(path), Some(rate)) = (item.get("path"), item.get("rate")) else {
            item.reject("`path` and `rate` are required");
            continue;
        };
        let device = parse_string(&path);
        let rate = parse_byte_size(&rate);
        if !into.io.iter().any(|bound| bound.device == device) {
            into.io.push(IoBound { device: device.clone(), ..IoBound::default() });
        }
        into.io.iter_mut().filter(|bound| bound.device == device).for_each(|bound| set(bound, rate));
    }
}

/// A request for devices.
#[derive(Default)]
pub(super) struct GpuRequest {
    count: Option<String>,
    ids: Vec<String>,
    driver: String,
    capabilities: Vec<String>,
}

/// The keys of a request for devices.
pub(super) const GPU_KEYS: &[Key<GpuRequest>] = &[
    ("capabilities", Applied(|from, into| into.capabilities = from.strings()), "with `gpu`"),
    (
        "count",
        Applied(|from, into| into.count = Some(parse_string(from))),
        "a number reserves devices, `all` shares them",
    ),
    ("device_ids", Applied(|from, into| into.ids = from.strings()), ""),
    ("driver", Applied(|from, into| into.driver = parse_string(from)), "`nvidia`"),
    ("options", Rejected, "device options are not supported; remove this key"),
];

/// Parses `gpus`: either `all` or a list of device requests.
pub(super) fn parse_gpus(from: &Cursor<'_>, into: &mut Draft) {
    if from.node.text() == Some("all") {
        into.container.options.devices.push(Device::from_cdi_name(format!("{NVIDIA_CDI_KIND}=all")));
        return;
    }
    for item in from.items() {
        let mut request = GpuRequest::default();
        parse_object(&item, &[GPU_KEYS], &mut request);
        let GpuRequest { count, ids, driver, capabilities } = request;
        let is_gpu = capabilities.is_empty() || capabilities.iter().any(|capability| capability == "gpu");
        if !is_gpu || !["", "nvidia", "cdi"].contains(&driver.as_str()) {
            item.reject(
                "only NVIDIA GPUs are supported here; list other devices under `devices` as VENDOR/CLASS=NAME",
            );
            continue;
        }
        let devices = &mut into.container.options.devices;
        match count.as_deref() {
            _ if driver == "cdi" => devices.extend(ids.into_iter().map(Device::from_cdi_name)),
            _ if !ids.is_empty() => {
                devices.extend(ids.iter().map(|id| Device::from_cdi_name(format!("{NVIDIA_CDI_KIND}={id}"))))
            }
            None | Some("all" | "-1") => {
                devices.push(Device::from_cdi_name(format!("{NVIDIA_CDI_KIND}=all")))
            }
            Some(count) => match count.parse::<u64>() {
                Ok(count) => *into.resources.generic.entry(NVIDIA_CDI_KIND.to_owned()).or_default() += count,
                Err(_) => {
                    item.reject(format!("`{}` is neither a number nor `all`", sanitize_for_display(count)))
                }
            },
        }
    }
}

/// The CDI device kind of NVIDIA GPUs.
const NVIDIA_CDI_KIND: &str = "nvidia.com/gpu";
