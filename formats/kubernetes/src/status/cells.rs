//! The table cells that are computed from several fields, in kubectl's formats.

use crate::json::Json;
use rswarm_control::Timestamp;
use serde_json::Value;
use std::time::Duration;

/// Collects the values at a space-separated list of dotted paths. Lists along a path are flattened.
pub(super) fn values<'a>(object: &'a Value, paths: &str) -> Vec<&'a Value> {
    let step = |parents: Vec<&'a Value>, key: &str| {
        let children = parents.into_iter().filter_map(|parent| parent.get(key));
        children.flat_map(|it| if it.is_array() { it.items() } else { std::slice::from_ref(it) }).collect()
    };
    paths.split(' ').flat_map(|path| path.split('.').fold(vec![object], step)).collect()
}

pub(super) fn join_values(object: &Value, paths: &str) -> String {
    join(
        values(object, paths).into_iter().map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned)),
    )
}

pub(super) fn join(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items).join(",")
}

/// Formats a table cell: empty text becomes `<none>`, and control characters become spaces.
pub(super) fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".into() } else { text.replace(char::is_control, " ") }
}

pub(super) fn parse_time(value: &Value) -> Option<Timestamp> {
    Some(Timestamp(value.text().parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()?))
}

/// A duration with two or three significant digits: `90s`, `5m30s`, `26h`.
pub(super) fn format_age(age: Duration) -> String {
    let seconds = age.as_secs();
    let minutes = age.as_secs() / 60;
    let hours = age.as_secs() / 3600;
    match (minutes, hours) {
        (..2, _) => format!("{seconds}s"),
        (2..10, _) if !seconds.is_multiple_of(60) => format!("{minutes}m{}s", seconds % 60),
        (_, ..3) => format!("{minutes}m"),
        (_, 3..8) if !minutes.is_multiple_of(60) => format!("{hours}h{}m", minutes % 60),
        (_, 3..48) => format!("{hours}h"),
        (_, 48..192) if !hours.is_multiple_of(24) => format!("{}d{}h", hours / 24, hours % 24),
        _ => format!("{}d", hours / 24),
    }
}

pub(super) fn reference(to: &Value) -> String {
    format!("{}/{}", to["kind"].text(), to["name"].text())
}

const CONTAINER_STATUSES: &str = "status.initContainerStatuses status.containerStatuses";

pub(super) fn pod_readiness(pod: &Value, _: Timestamp) -> String {
    let ready = values(pod, CONTAINER_STATUSES)
        .into_iter()
        .filter(|it| it["ready"].is_true() && it["started"].is_true());
    format!("{}/{}", ready.count(), values(pod, "spec.containers spec.initContainers.restartPolicy").len())
}

pub(super) fn restarts(pod: &Value, _: Timestamp) -> String {
    values(pod, CONTAINER_STATUSES)
        .iter()
        .filter_map(|it| it["restartCount"].as_u64())
        .sum::<u64>()
        .to_string()
}

pub(super) fn pod_status(pod: &Value, _: Timestamp) -> String {
    let reason = |container: &Value| join_values(container, "state.waiting.reason state.terminated.reason");
    let phase = pod["status"]["phase"].text();
    let init = pod["status"]["initContainerStatuses"].items();
    let main = pod["status"]["containerStatuses"].items().iter().map(reason).find(|it| !it.is_empty());
    let unfinished = init.iter().position(|it| !it["ready"].is_true());
    match unfinished.filter(|_| main.as_deref() == Some("PodInitializing")) {
        _ if pod["metadata"]["deletionTimestamp"].is_string() => "Terminating".into(),
        Some(index) => match reason(&init[index]).as_str() {
            "" | "PodInitializing" => format!("Init:{index}/{}", init.len()),
            reason => format!("Init:{reason}"),
        },
        None => main.unwrap_or_else(|| phase.into()),
    }
}

pub(super) fn job_status(job: &Value, _: Timestamp) -> String {
    job["status"]["conditions"].items().last().map_or("Running", |it| it["type"].text()).into()
}

pub(super) fn job_duration(job: &Value, now: Timestamp) -> String {
    let end = parse_time(&job["status"]["conditions"][0]["lastTransitionTime"]).unwrap_or(now);
    parse_time(&job["status"]["startTime"]).map(|start| format_age(end.since(start))).unwrap_or_default()
}

pub(super) fn service_ports(service: &Value, _: Timestamp) -> String {
    let describe = |port: &Value| {
        format!("{}/{}", join_values(port, "port nodePort").replace(',', ":"), port["protocol"].text())
    };
    join(service["spec"]["ports"].items().iter().map(describe))
}

pub(super) fn endpoints(object: &Value, _: Timestamp) -> String {
    const LISTED_ENDPOINTS_MAX: usize = 3;
    let mut endpoints = Vec::new();
    for subset in object["subsets"].items() {
        for port in values(subset, "ports.port") {
            endpoints.extend(values(subset, "addresses.ip").iter().map(|ip| format!("{}:{port}", ip.text())));
        }
    }
    match endpoints.len() {
        ..=LISTED_ENDPOINTS_MAX => endpoints.join(","),
        count => format!(
            "{} + {} more...",
            endpoints[..LISTED_ENDPOINTS_MAX].join(","),
            count - LISTED_ENDPOINTS_MAX
        ),
    }
}

pub(super) fn access_modes(object: &Value, _: Timestamp) -> String {
    join_values(object, "spec.accessModes").replace("Many", "X").replace(char::is_lowercase, "")
}

pub(super) fn node_status(node: &Value, _: Timestamp) -> String {
    let is_ready =
        node["status"]["conditions"].items().iter().any(|it| it["type"] == "Ready" && it["status"] == "True");
    let cordoned = if node["spec"]["unschedulable"].is_true() { ",SchedulingDisabled" } else { "" };
    format!("{}{cordoned}", if is_ready { "Ready" } else { "NotReady" })
}

pub(super) fn node_roles(node: &Value, _: Timestamp) -> String {
    join(
        node["metadata"]["labels"]
            .entries()
            .filter_map(|(key, _)| Some(key.strip_prefix("node-role.kubernetes.io/")?.into())),
    )
}

/// Formats an autoscaler's metrics, such as `cpu: 12%/80%`.
pub(super) fn targets(autoscaler: &Value, _: Timestamp) -> String {
    let measured = values(autoscaler, "status.currentMetrics.resource");
    join(values(autoscaler, "spec.metrics.resource").into_iter().map(|metric| {
        let is_relative = !metric["target"]["averageUtilization"].is_null();
        let format = |amounts: &Value| {
            let percent = || amounts["averageUtilization"].as_u64().map(|percent| format!("{percent}%"));
            if is_relative { percent() } else { amounts["averageValue"].as_str().map(str::to_owned) }
        };
        let current = measured
            .iter()
            .find(|other| other["name"] == metric["name"])
            .and_then(|other| format(&other["current"]));
        let target = format(&metric["target"]).unwrap_or_default();
        format!("{}: {}/{target}", metric["name"].text(), current.as_deref().unwrap_or("<unknown>"))
    }))
}

pub(super) fn claim_of_volume(volume: &Value, _: Timestamp) -> String {
    join_values(volume, "spec.claimRef.namespace spec.claimRef.name").replace(',', "/")
}

pub(super) fn external_addresses(service: &Value, _: Timestamp) -> String {
    let paths = "status.loadBalancer.ingress.ip status.loadBalancer.ingress.hostname spec.externalName";
    let addresses = join_values(service, paths);
    if addresses.is_empty() && service["spec"]["type"] == "LoadBalancer" {
        "<pending>".into()
    } else {
        addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_rounded_as_by_kubectl() {
        let ages = [119, 120, 330, 630, 11_000, 100_000, 200_000, 900_000].map(Duration::from_secs);
        assert_eq!(ages.map(format_age), ["119s", "2m", "5m30s", "10m", "3h3m", "27h", "2d7h", "10d"]);
    }
}
