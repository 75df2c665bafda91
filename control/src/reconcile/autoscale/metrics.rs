//! Computes the replica count that each metric recommends. Uses integer arithmetic, so that comparisons at the
//! tolerance boundary are exact.

use crate::model::{Autoscale, Task};
use crate::rules::load::{GatewayReports, LoadReports, RequestLoad};
use crate::time::Timestamp;

/// The fixed-point scale: loads are in millionths of a CPU percent, or millionths of a request per second.
const UNIT: u128 = 1_000_000;
/// The minimum number of requests for a meaningful error rate.
const ERROR_SAMPLE_MIN: u128 = 20;

/// A replica count, with the reason for it.
#[derive(Clone, Debug)]
pub(super) struct Recommendation {
    pub(super) replicas: u32,
    pub(super) reason: String,
}

/// Recommends a replica count for a CPU target. `tasks` are the active tasks of all revisions.
pub(super) fn for_cpu(
    autoscale: &Autoscale,
    percent: u32,
    tasks: &[&Task],
    reports: &LoadReports,
    now: Timestamp,
) -> Recommendation {
    let mut total = 0;
    let mut measured = 0_u128;
    let mut warming = 0_u128;
    let mut missing = 0_u128;
    for task in tasks {
        let Some(node) = task.node else { continue };
        let warm_at =
            task.status.running_at.map(|at| at.after(autoscale.policy.warmup)).filter(|at| *at <= now);
        match (warm_at, reports.cpu(node, task.id, now)) {
            (Some(warm_at), Some((at, sample))) if warm_at.after(sample.window) <= at => {
                total += u128::from(sample.millicores) * 1_000_000 * 100 * UNIT / base_nano_cpus(task);
                measured += 1;
            }
            (Some(_), None) => missing += 1,
            _ => warming += 1,
        }
    }
    let Some(average) = total.checked_div(measured * UNIT) else {
        return Recommendation {
            replicas: autoscale.replicas,
            reason: "no CPU samples of warm tasks".into(),
        };
    };
    let mut reason = format!("CPU at {average}% (target {percent}%)");
    for (count, label) in [(warming, "warming up"), (missing, "without samples")] {
        if count > 0 {
            reason += &format!(", {count} {label}");
        }
    }
    let target = u128::from(percent) * UNIT;
    let at_most = total + warming * target + missing * target.max(100 * UNIT);
    Recommendation { replicas: replicas_for(autoscale.replicas, total, Some(at_most), target), reason }
}

/// Recommends a replica count for the policy's memory target, which must be set. As in Kubernetes, a task without a sample
/// counts as idle when scaling up, and as on target when scaling down.
pub(super) fn for_memory(
    autoscale: &Autoscale,
    tasks: &[&Task],
    reports: &LoadReports,
    now: Timestamp,
) -> Recommendation {
    let sample = |task: &&Task| reports.cpu(task.node?, task.id, now)?.1.memory_bytes;
    let samples: Vec<u128> = tasks.iter().filter_map(sample).map(u128::from).collect();
    let total: u128 = samples.iter().sum();
    let Some(average) = total.checked_div(samples.len() as u128) else {
        return Recommendation { replicas: autoscale.replicas, reason: "no memory samples".into() };
    };

    // Memory does not spread over surge tasks as requests do, so those add no load.
    let measured = samples.len().min(autoscale.replicas as usize) as u128;
    let missing = u128::from(autoscale.replicas) - measured;
    let target = u128::from(autoscale.policy.memory_bytes);
    let at_least = average * measured;
    Recommendation {
        replicas: replicas_for(autoscale.replicas, at_least, Some(at_least + missing * target), target),
        reason: format!("memory at {} MiB (target {} MiB)", average >> 20, target.div_ceil(1 << 20)),
    }
}

/// Recommends a replica count for the policy's request rate target, which must be set.
pub(super) fn for_requests(
    autoscale: &Autoscale,
    ready: usize,
    gateways: &GatewayReports<'_, RequestLoad>,
) -> Recommendation {
    // Treat the window as at least one second long, so that a few requests in a very short window do not look like a
    // high rate.
    let rate =
        |load: &RequestLoad| u128::from(load.started) * 1000 * UNIT / load.window.as_millis().max(1000);
    let total: u128 = gateways.current.iter().map(|(_, load)| rate(load)).sum();
    // Cap the task count at the replica count, so that a rollout's surge tasks do not count as capacity.
    let tenths = total * 10 / UNIT / ready.min(autoscale.replicas as usize).max(1) as u128;
    let per_replica = tenths as f64 / 10.0;
    let rps = autoscale.policy.rps;
    let at_most = is_complete(gateways).then_some(total);
    let gap = if at_most.is_some() { "" } else { ", but not every gateway reports" };
    Recommendation {
        replicas: replicas_for(autoscale.replicas, total, at_most, u128::from(rps) * UNIT),
        reason: format!("request rate at {per_replica}/s per task (target {rps}/s){gap}"),
    }
}

/// Whether the reports cover all requests.
pub(super) fn is_complete(gateways: &GatewayReports<'_, RequestLoad>) -> bool {
    gateways.missing.is_empty() && !gateways.current.is_empty()
}

/// The percentage of requests that fail.
pub(super) fn error_percent(gateways: &GatewayReports<'_, RequestLoad>) -> Option<u32> {
    let sum = |counter: fn(&RequestLoad) -> u64| {
        gateways.current.iter().map(|(_, it)| u128::from(counter(it))).sum::<u128>()
    };
    let started = sum(|it| it.started);
    (started >= ERROR_SAMPLE_MIN).then(|| (sum(|it| it.errors) * 100 / started).min(100) as u32)
}

/// The replica count for a total load between `at_least` and `at_most`. Returns `current` unless the whole range is
/// more than 10% above or below the current capacity.
fn replicas_for(current: u32, at_least: u128, at_most: Option<u128>, target: u128) -> u32 {
    let capacity = u128::from(current) * target;
    let load = if at_least * 10 > capacity * 11 {
        Some(at_least)
    } else {
        at_most.filter(|it| it * 10 < capacity * 9)
    };
    load.map_or(current, |load| load.div_ceil(target).try_into().unwrap_or(u32::MAX))
}

/// The CPU usage that counts as 100%.
fn base_nano_cpus(task: &Task) -> u128 {
    let specified =
        [task.spec.total_reservations().nano_cpus, task.spec.peak_amount(|limits, _| limits.nano_cpus)]
            .into_iter()
            .find(|it| *it > 0);
    specified.unwrap_or(1_000_000_000).max(1_000_000).into()
}
