//! Namespaces, with their quotas, defaults and policies.

use super::{Constraint, EnvVar, Resources, ServiceSpec};
use crate::time::Timestamp;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const TIMEZONE_VARIABLE: &str = "TZ";

declare! {
    /// A namespace. `default` has no record until it is changed.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Namespace [level 7] [wire Namespace] {
        /// The namespace's name.
        pub name: String,
        /// Index of the log entry that last changed the namespace.
        pub version: u64,
        /// The kinds of host access that the namespace's editors may use.
        pub host_access: BTreeSet<String>,
        /// The highest priority allowed for the namespace's services; `None` means the default priority.
        pub priority_max: Option<u32>,
        /// The namespace's admission policies, which apply in addition to the cluster's.
        pub policy: AdmissionPolicy,
        /// The namespace's quotas, keyed by [`QuotaResource`] name.
        pub quota: BTreeMap<String, u64>,
        /// The hostnames that the namespace may claim; empty allows any hostname that no other namespace has.
        pub hosts: BTreeSet<String>,
        /// The defaults for settings that a task's spec leaves unset.
        pub defaults: TaskDefaults,
        /// The lowest limit or reservation of a container; zero means none.
        pub container_min: Resources,
        /// The highest limit of a container; zero means none.
        pub container_max: Resources,
        /// The total size of the namespace's volumes, recorded when it last rose above or fell below the quota.
        pub volume_bytes: u64,
        /// Index of the log entry that last changed the namespace or added to its contents. Used to serialize
        /// concurrent requests.
        pub sequence: u64,
        /// Index of the log entry that created the namespace; zero for `default`.
        pub created_index: u64,
        /// When the namespace was created; zero for `default`. Anything older belongs to a deleted namespace of the
        /// same name.
        pub created_at: Timestamp [wire created_at_ms],
        /// The [limits](crate::reconcile::namespaces::Limits) that ResourceQuotas and LimitRanges declare. The fields above hold
        /// their combination with the native ones.
        pub declared_limits: BTreeMap<String, u64> [level 8],
        /// The native values of those limits that are also declared.
        pub native_limits: BTreeMap<String, u64> [level 8],
    }
}

impl Namespace {
    /// The quota of a resource, if it has one.
    pub fn limit(&self, resource: QuotaResource) -> Option<u64> {
        self.quota.get(resource.word()).copied()
    }
}

named_enum! {
    /// What a quota limits.
    QuotaResource {
        /// Services and cron jobs.
        Services = "services",
        /// Tasks that run at the same time.
        Tasks = "tasks",
        /// Billionths of a CPU.
        Cpu = "cpu",
        /// Bytes of memory.
        Memory = "memory",
        /// The CPU limits of tasks, in billionths.
        CpuLimits = "cpu-limits",
        /// The memory limits of tasks, in bytes.
        MemoryLimits = "memory-limits",
        /// Generic resources that have `gpu` in their name.
        Gpus = "gpus",
        /// Named volumes.
        Volumes = "volumes",
        /// The disk space of volumes.
        VolumeBytes = "volume-bytes",
        /// Published ports.
        Ports = "ports",
        /// Secrets.
        Secrets = "secrets",
    }
}

impl QuotaResource {
    /// Whether amounts are billionths of a CPU.
    pub fn is_cpu(self) -> bool {
        matches!(self, Self::Cpu | Self::CpuLimits)
    }

    /// Whether amounts are bytes.
    pub fn is_bytes(self) -> bool {
        matches!(self, Self::Memory | Self::MemoryLimits | Self::VolumeBytes)
    }

    /// Formats an amount of this resource.
    pub fn format(self, amount: u64) -> String {
        let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        let (unit, scale): (&str, u64) = match self {
            _ if self.is_cpu() => ("", 1_000_000_000),
            _ if self.is_bytes() => units.into_iter().find(|(_, scale)| amount >= *scale).unwrap_or(("B", 1)),
            _ => return amount.to_string(),
        };
        format!("{}{unit}", (amount as f64 / scale as f64 * 1e3).round() / 1e3)
    }
}

declare! {
    /// Requirements for the services of the cluster or of a namespace.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct AdmissionPolicy [level 7] [wire AdmissionPolicy, unless default] {
        /// Prefixes of the allowed image names; empty allows all.
        pub allowed_registries: Vec<String>,
        /// Whether the submitted image reference must have a digest.
        pub requires_digest: bool,
        /// Whether containers must have CPU and memory limits.
        pub requires_limits: bool,
        /// Whether violations are reported, but not rejected.
        pub only_warns: bool,
    }
}

declare! {
    /// Task settings that come from a namespace. Zero or empty means none.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TaskDefaults [level 7] [wire TaskDefaults, unless default] {
        /// The limits.
        pub limits: Resources,
        /// The reservations.
        pub reservations: Resources,
        /// Default placement constraints. Each applies only to services that have no constraint on the same key.
        pub constraints: Vec<Constraint>,
        /// The value of `TZ`.
        pub timezone: String,
    }
}

impl ServiceSpec {
    /// The spec without the settings that came from its namespace.
    pub fn as_submitted(&self) -> Cow<'_, Self> {
        let mut spec = Cow::Borrowed(self);
        if self.defaults != TaskDefaults::default() || self.container_defaults() != Default::default() {
            spec.to_mut().remove_defaults();
        }
        spec
    }

    /// Removes the settings that came from the namespace, unless they were changed since.
    pub fn remove_defaults(&mut self) {
        self.set_container_defaults(Default::default());
        let applied = std::mem::take(&mut self.defaults);
        if applied == TaskDefaults::default() {
            return;
        }
        let task = Arc::make_mut(&mut self.task);
        for field in RESOURCE_FIELDS {
            let resources = &mut task.resources;
            for (resources, mut applied) in
                [(&mut resources.limits, applied.limits), (&mut resources.reservations, applied.reservations)]
            {
                if field(resources) == field(&mut applied) {
                    *field(resources) = 0;
                }
            }
        }
        task.placement.constraints.retain(|it| !applied.constraints.contains(it));
        for container in task.containers.iter_mut().filter(|_| !applied.timezone.is_empty()) {
            // Also match `***`, because users with the viewer role get environment values masked.
            container.env.retain(|it| {
                it.name != TIMEZONE_VARIABLE || it.value != applied.timezone && it.value != "***"
            });
        }
    }

    /// Removes the previously applied namespace defaults, and applies `defaults` to the settings that the spec leaves
    /// unset.
    pub(crate) fn apply_defaults(&mut self, mut defaults: TaskDefaults) {
        self.remove_defaults();
        if defaults == TaskDefaults::default() {
            return;
        }
        let task = Arc::make_mut(&mut self.task);
        for field in RESOURCE_FIELDS {
            let limit = field(&mut task.resources.limits);
            let reserved = field(&mut task.resources.reservations);
            let new_limit = field(&mut defaults.limits);
            let new_reserved = field(&mut defaults.reservations);
            // A default never puts the reservation above the limit.
            *new_limit = if *limit == 0 && *new_limit != 0 { (*new_limit).max(*reserved) } else { 0 };
            *limit += *new_limit;
            *new_reserved = match (*reserved, *limit) {
                (0, 0) => *new_reserved,
                (0, limit) => limit.min(*new_reserved),
                _ => 0,
            };
            *reserved += *new_reserved;
        }
        defaults
            .constraints
            .retain(|it| task.placement.constraints.iter().all(|existing| existing.key != it.key));
        task.placement.constraints.extend(defaults.constraints.iter().cloned());
        if task.containers.iter().flat_map(|it| &it.env).any(|it| it.name == TIMEZONE_VARIABLE) {
            defaults.timezone.clear();
        }
        for container in task.containers.iter_mut().filter(|_| !defaults.timezone.is_empty()) {
            container.env.push(EnvVar { name: TIMEZONE_VARIABLE.into(), value: defaults.timezone.clone() });
        }
        self.defaults = defaults;
    }
}

const RESOURCE_FIELDS: [fn(&mut Resources) -> &mut u64; 2] =
    [|it| &mut it.nano_cpus, |it| &mut it.memory_bytes];
