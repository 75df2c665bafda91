//! Differences in autoscaling policies and replica counts.

use super::compose_keys::SettingEntry;
use super::difference::{Difference, diff_values};
use crate::model::{AutoscalePolicy, Service};
use crate::state::State;

pub(super) fn differences(before: &State, requested: &State) -> Vec<Difference> {
    let mut differences = Vec::new();
    for service in requested.services() {
        let versions = [before.service(service.id), Some(service)].map(|it| it?.autoscale.as_deref());
        if versions[0] == versions[1] {
            continue;
        }
        let of = format!("service {}", service.spec.name);
        let [old, new] = versions.map(|it| it.map(|it| &it.policy));
        differences.extend(
            diff_values(&of, old, new)
                .into_iter()
                .map(|it| Difference { path: format!("autoscale.{}", it.path), ..it }),
        );
        let [before, after] = versions.map(|it| it.map(|it| it.replicas.to_string()).unwrap_or_default());
        if before != after {
            differences.push(Difference { of, path: "autoscale.replicas".into(), before, after });
        }
    }
    differences
}

/// Appends an autoscaled service's replica count and non-default policy values to the setting entries of its spec.
pub(super) fn with_autoscale_entries(mut entries: Vec<SettingEntry>, service: &Service) -> Vec<SettingEntry> {
    let Some(autoscale) = &service.autoscale else { return entries };
    let defaults = policy_entries(&AutoscalePolicy { min: u32::MAX, max: 0, ..AutoscalePolicy::default() });
    entries.extend(policy_entries(&autoscale.policy).into_iter().filter(|it| !defaults.contains(it)));
    entries.push(SettingEntry::new("autoscaled replicas", autoscale.replicas));
    entries
}

fn policy_entries(policy: &AutoscalePolicy) -> [SettingEntry; 10] {
    let AutoscalePolicy {
        min,
        max,
        cpu_percent,
        memory_bytes,
        rps,
        warmup,
        scale_down_delay,
        idle_timeout,
        wake_timeout,
        schedules,
    } = policy;
    [
        ("min", min.to_string()),
        ("max", max.to_string()),
        ("cpu", format!("{cpu_percent}%")),
        ("memory", memory_bytes.to_string()),
        ("rps", rps.to_string()),
        ("warmup", format!("{warmup:?}")),
        ("scale_down_delay", format!("{scale_down_delay:?}")),
        ("idle_timeout", format!("{idle_timeout:?}")),
        ("wake_timeout", format!("{wake_timeout:?}")),
        ("schedule", schedules.join("; ")),
    ]
    .map(|(key, value)| SettingEntry::new(&format!("x-autoscale.{key}"), value))
}
