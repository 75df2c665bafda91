//! Checks the values of a service's spec.

use super::{Rejection, files, profile};
use crate::model::{
    AffinityRule, FailureAction, PlacementPreference, RestartCondition, UpdateConfig, UpdateOrder, Upload,
    WEIGHT_MAX, is_volume_name, local_name,
};
use crate::model::{
    Allow, ContainerSpec, EndpointMode, EndpointSpec, Mount, Placement, PortMode, PortSpec, Protocol,
    Resources, ServiceSpec, Slot, TaskSpec,
};
use crate::model::{HealthSpec, HealthTest, HttpProbe, Probe, VolumeScope, signal_number};
use crate::rules::host_network;
use crate::rules::template::Placeholders;
use crate::util::spelling::sanitize_for_display;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// Maximum number of tasks of a service.
const REPLICAS_MAX: u32 = 100_000;
/// Minimum CPU limit: less than a thousandth of a CPU cannot be enforced.
const NANO_CPUS_MIN: u64 = 1_000_000;
/// Smallest memory limit: no container starts with less.
const MEMORY_BYTES_MIN: u64 = 4 << 20;
/// Maximum number of rules of one kind in a placement: constraints, preferences, …
const RULES_MAX: usize = 32;
/// Maximum number of subsets into which selectors can divide a service's tasks.
const SUBSETS_MAX: usize = 128;
const ALLOW_ENTRIES_MAX: usize = Allow::LIST_MAX;
/// Maximum number of aliases of a service on one network.
const ALIASES_MAX: usize = 32;
/// Maximum length of a string in a spec, in bytes.
const TEXT_MAX: usize = 64 << 10;

pub(super) fn check_service(spec: &ServiceSpec) -> Result<(), Rejection> {
    name("service", local_name(&spec.name))?;
    labels(spec.labels.keys())?;
    if let Some(replicas) = spec.mode.replicas().filter(|replicas| *replicas > REPLICAS_MAX) {
        return invalid(format!("replicas: {replicas} exceeds the maximum of {REPLICAS_MAX}"));
    }
    let priority = spec.priority();
    let max = crate::model::PRIORITY_MAX;
    if priority > max {
        return invalid(format!("priority: {priority} exceeds the maximum of {max}"));
    }
    if spec.task.restart.shares_attempts && !(spec.mode.is_job() && spec.task.restart.window.is_zero()) {
        return invalid("shared attempts: only allowed for a job without a restart window");
    }
    if spec.mode.is_global() && !spec.task.placement.skew_limits.is_empty() {
        return invalid("max skew: not allowed for a global service, which runs one task on each node");
    }
    let can_pause = matches!(spec.mode, crate::model::Mode::Replicated { .. })
        && spec.task.restart.in_place
        && !spec.update.on_delete
        && spec.strategy.is_none_or(|it| it.canary.or(it.once.canary).is_none());
    if (spec.update.paused || spec.rollback.paused) && !can_pause {
        return invalid(
            "paused updates: only allowed for a replicated service with restarts in place, without a canary or OnDelete",
        );
    }
    if spec.update.on_delete && spec.strategy.is_some_and(|it| it.canary.or(it.once.canary).is_some()) {
        return invalid("a service that updates tasks only on deletion cannot have a canary");
    }
    if spec.mode.is_global() && spec.task.placement.max_per_node != 0 {
        return invalid(format!(
            "max replicas per node: not allowed for a {} service, which runs one task on each node",
            spec.mode.name()
        ));
    }
    let overlaps = |config: &UpdateConfig| config.order == UpdateOrder::StartFirst;
    if spec.task.is_fenced() && (overlaps(&spec.update) || overlaps(&spec.rollback)) {
        return invalid(
            "--on-node-loss fence forbids overlapping tasks, but the order start-first requires them; choose one",
        );
    }
    if spec.mode.is_job() {
        if spec.task.restart.condition == RestartCondition::Any {
            return invalid(
                "restart condition: a job's task is not restarted after it succeeds; use on-failure or none",
            );
        }
        if spec.update != UpdateConfig::default() || spec.rollback != UpdateConfig::default() {
            return invalid(
                "update: a job is rerun rather than updated when it changes; remove its update and rollback \
                            options",
            );
        }
    }
    for (config_name, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        if config.max_failure_permille > 1000 {
            return invalid(format!("{config_name}: the failure ratio must be between 0 and 1"));
        }
    }
    if spec.rollback.failure_action == FailureAction::Rollback {
        return invalid("rollback: the failure action must be pause or continue, not rollback");
    }
    check_task(&spec.task)?;
    check_placement(&spec.task.placement)?;
    check_endpoint(&spec.endpoint)?;
    host_network::check(spec)?;
    check_aliases(spec)
}

/// Checks a service's aliases. Dots are allowed, so that an alias can match a service's external domain name.
fn check_aliases(spec: &ServiceSpec) -> Result<(), Rejection> {
    for (network, names) in &spec.endpoint.aliases {
        if !spec.task.networks.contains(network) {
            return invalid(format!("alias: the service is not attached to network {network}"));
        }
        if names.len() > ALIASES_MAX {
            return invalid(format!("alias: too many aliases on one network (maximum {ALIASES_MAX})"));
        }
        for alias in names {
            alias.split('.').try_for_each(|label| name("alias", label))?;
            // The longest name that a DNS query can hold with `tasks.` before it (RFC 1035, 2.3.4).
            if alias.len() > 240 {
                return invalid(format!("alias: too long: {} bytes (maximum 240)", alias.len()));
            }
        }
    }
    Ok(())
}

/// Checks that an object name is a valid DNS label, because service and node names become hostnames in the cluster's
/// DNS.
pub(super) fn name(kind: &str, name: &str) -> Result<(), Rejection> {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let edge = |c: char| c.is_ascii_alphanumeric();
    let has_valid_length = !name.is_empty() && name.len() <= 63;
    if has_valid_length && name.chars().all(inner) && name.starts_with(edge) && name.ends_with(edge) {
        return Ok(());
    }
    invalid(format!(
        "{kind} name `{}` is not allowed: use 1 to 63 letters, digits, `-` and `_`, beginning and ending with \
         a letter or digit",
        sanitize_for_display(name)
    ))
}

pub(super) fn labels<'a>(keys: impl Iterator<Item = &'a String>) -> Result<(), Rejection> {
    for key in keys {
        if key.is_empty() || key.len() > 255 || key.chars().any(|c| c.is_whitespace() || c.is_control()) {
            return invalid(format!(
                "label `{}`: the key must be 1 to 255 characters without spaces",
                key.escape_debug()
            ));
        }
    }
    Ok(())
}

fn check_task(spec: &TaskSpec) -> Result<(), Rejection> {
    super::containers::check_compatible(spec).map_err(Rejection::Invalid)?;
    for (index, container) in spec.containers.iter().enumerate() {
        match check_container(container)
            .and_then(|()| check_limits_and_reservations(spec.container_resources(index)))
        {
            Err(Rejection::Invalid(why)) if index > 0 => {
                return invalid(format!("container {}: {why}", container.name));
            }
            checked => checked?,
        }
    }
    super::pod_options::check_task_options(spec)?;
    profile::validate_limits(&spec.resources.bounds)?;
    if spec.resources.generic.len() > RULES_MAX {
        return invalid(format!("generic resources: too many kinds (maximum {RULES_MAX})"));
    }
    if let Some((kind, _)) = spec.resources.generic.iter().find(|(_, count)| **count == 0) {
        return invalid(format!("generic resource `{kind}`: the count must be at least 1"));
    }
    let mut seen = BTreeSet::new();
    match spec.networks.iter().find(|network| !seen.insert(**network)) {
        Some(_) => invalid("networks: the same network is listed twice"),
        None => Ok(()),
    }
}

fn check_limits_and_reservations((limits, reserved): (Resources, Resources)) -> Result<(), Rejection> {
    check_resources("limit", limits)?;
    check_resources("reservation", reserved)?;
    let exceeds = |reserved: u64, limit: u64| limit != 0 && reserved > limit;
    if exceeds(reserved.memory_bytes, limits.memory_bytes) {
        return invalid("memory: the reservation exceeds the limit");
    }
    if exceeds(reserved.nano_cpus, limits.nano_cpus) {
        return invalid("CPUs: the reservation exceeds the limit");
    }
    Ok(())
}

fn check_resources(kind: &str, resources: Resources) -> Result<(), Rejection> {
    if (1..NANO_CPUS_MIN).contains(&resources.nano_cpus) {
        return invalid(format!("{kind}: must be at least 0.001 CPUs"));
    }
    if (1..MEMORY_BYTES_MIN).contains(&resources.memory_bytes) {
        return invalid(format!(
            "{kind}: must be at least 4 MiB of memory; a number without a unit is bytes"
        ));
    }
    Ok(())
}

fn check_placement(placement: &Placement) -> Result<(), Rejection> {
    let Placement { constraints, platforms, tolerations, affinities, preferences, .. } = placement;
    for (field_name, count) in [
        ("constraints", constraints.len()),
        ("platforms", platforms.len()),
        ("tolerations", tolerations.len()),
        ("affinities", affinities.len()),
        ("preferences", preferences.len()),
        ("skew limits", placement.skew_limits.len()),
    ] {
        if count > RULES_MAX {
            return invalid(format!("too many {field_name} (maximum {RULES_MAX})"));
        }
    }
    for limit in &placement.skew_limits {
        if limit.max_skew == 0 || limit.topology_key.parse::<crate::model::ConstraintKey>().is_err() {
            return invalid("max skew: must be at least 1, over a node property such as node.labels.zone");
        }
    }
    let weights = preferences.iter().filter_map(|preference| match preference {
        PlacementPreference::Weighted { weight, .. } => Some(*weight),
        PlacementPreference::Spread(_) => None,
    });
    let weights = weights.chain(affinities.iter().filter_map(|affinity| affinity.weight));
    if let Some(weight) =
        weights.into_iter().find(|weight| *weight == 0 || weight.saturating_abs() > WEIGHT_MAX)
    {
        return invalid(format!("placement: invalid weight {weight}; must be between 1 and {WEIGHT_MAX}"));
    }
    for affinity in affinities {
        name("service", &affinity.service)?;
        let opposite = |other: &&crate::model::Affinity| {
            other.service == affinity.service
                && other.topology_key == affinity.topology_key
                && other.weight.is_none()
        };
        let has_anti_affinity =
            affinities.iter().filter(opposite).any(|other| other.rule == AffinityRule::Apart);
        if affinity.rule == AffinityRule::Together && affinity.weight.is_none() && has_anti_affinity {
            return invalid(format!(
                "affinity: a task cannot require both affinity and anti-affinity to {}",
                affinity.service
            ));
        }
    }
    Ok(())
}

fn check_container(spec: &ContainerSpec) -> Result<(), Rejection> {
    if spec.image.trim().is_empty() || spec.image.len() > 512 {
        return invalid("a service needs a container image of at most 512 characters");
    }
    let texts = [&spec.command, &spec.args].into_iter().flatten();
    let texts = texts.chain(spec.env.iter().map(|var| &var.value));
    let texts = texts.chain(spec.user.iter()).chain(spec.hostname.iter());
    for text in texts {
        if text.contains('\0') || text.len() > TEXT_MAX {
            return invalid(
                "commands, arguments and environment values must not contain NUL or exceed 64 KiB each",
            );
        }
    }
    for var in &spec.env {
        if var.name.is_empty() || var.name.contains(['=', '\0']) {
            return invalid(format!(
                "env: invalid variable name `{}`; expected NAME=VALUE",
                var.name.escape_debug()
            ));
        }
    }
    labels(spec.labels.keys())?;
    if let Some(hostname) = spec.hostname.as_ref().filter(|hostname| !is_hostname(hostname)) {
        return invalid(format!(
            "invalid hostname `{}`: use at most 64 letters, digits, `-`, `_` and `.`, or placeholders such as \
             {{{{.Node.Hostname}}}} and {{{{.Task.Slot}}}}",
            sanitize_for_display(hostname)
        ));
    }
    if let Some(workdir) = spec.workdir.as_ref().filter(|path| !is_path(path)) {
        return invalid(format!("workdir: `{}` is not an absolute path", workdir.escape_debug()));
    }
    if spec.stop_grace > Duration::from_secs(7 * 24 * 3600) {
        return invalid("stop grace period: must not exceed one week");
    }
    if let Some(text) = spec.stop_signal.as_ref().filter(|text| signal_number(text).is_none()) {
        return invalid(format!(
            "invalid stop signal `{}`; use a form such as SIGTERM, TERM or 15",
            text.escape_debug()
        ));
    }
    check_health(spec)?;
    profile::check_container_options(&spec.options)?;
    check_mounts(&spec.mounts)?;
    files::check_mounted_files(spec)
}

/// Whether this is a valid Docker volume name, or a template, which the node validates after expanding it.
fn is_volume(name: &str) -> bool {
    // Reject templates that contain a slash, because they could expand to a volume in another namespace.
    is_volume_name(name) || name.contains("{{") && name.len() <= 1024 && !local_name(name).contains('/')
}

fn check_mounts(mounts: &[Mount]) -> Result<(), Rejection> {
    const UPLOAD_PATH_BYTES_MAX: usize = 4095;
    let mut targets = BTreeSet::new();
    for mount in mounts {
        let target = mount.target();
        if !is_path(target) || target.trim_end_matches('/').is_empty() {
            return invalid(format!(
                "mount: target `{}` is not an absolute path below /",
                target.escape_debug()
            ));
        }
        if !targets.insert(target.trim_end_matches('/')) {
            return invalid(format!("mount: duplicate target `{target}`"));
        }
        match mount {
            Mount::Bind { scope: VolumeScope::Single, .. }
            | Mount::Volume { scope: VolumeScope::Single | VolumeScope::Shared, .. } => {
                return invalid(
                    "mount: invalid scope; a volume supports `node`, and a bind mount supports `node` or `shared`",
                );
            }
            Mount::Bind { source, .. } if !is_path(source) => {
                return invalid(format!("mount: source `{}` is not an absolute path", source.escape_debug()));
            }
            Mount::Tmpfs { mode: Some(mode), .. } if *mode > 0o7777 => {
                return invalid(format!("mount: invalid file mode {mode:o}"));
            }
            Mount::Volume { source, .. } if !source.is_empty() && !is_volume(source) => {
                return invalid(format!(
                    "mount: invalid volume name `{}`; use 2 to 128 letters, digits, `_`, `.` and `-`, beginning with a \
                    letter or digit",
                    source.escape_debug()
                ));
            }
            Mount::Volume { source, spec, read_only, upload: Some(upload), .. }
                if !Upload::is_digest(&upload.digest)
                    || upload.path.len() > UPLOAD_PATH_BYTES_MAX
                    || !spec.options.is_empty()
                    || source.contains("{{")
                    || source.is_empty() && !read_only =>
            {
                return invalid(format!(
                    "mount: the upload at `{target}` needs a SHA-256 digest, and either a plain local volume or `readonly`"
                ));
            }
            Mount::Volume { source, spec, .. } => {
                if let Err(message) = spec.file_system() {
                    return invalid(format!("mount: volume `{source}`: {message}"));
                }
            }
            Mount::Bind { .. } | Mount::Tmpfs { .. } => {}
        }
    }
    Ok(())
}

/// Range of a probe's durations, except the start period.
pub(super) const PROBE_DURATION_RANGE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(24 * 3600);

fn check_health(spec: &ContainerSpec) -> Result<(), Rejection> {
    let HealthSpec { test, interval, timeout, retries, start_period, start_interval } = &spec.health;
    let ready = spec.readiness.as_ref();
    if *test == HealthTest::None
        && spec.health != (HealthSpec { test: HealthTest::None, ..HealthSpec::default() })
    {
        return invalid("health: a disabled health check cannot have other options");
    }
    for (field_name, time) in [
        ("health interval", *interval),
        ("health timeout", *timeout),
        ("health start interval", *start_interval),
        ("readiness interval", ready.map(|ready| ready.interval)),
        ("readiness timeout", ready.map(|ready| ready.timeout)),
    ] {
        if let Some(time) = time.filter(|time| !PROBE_DURATION_RANGE.contains(time)) {
            return invalid(format!("{field_name}: {time:?} is out of range; must be between 1 ms and 24 h"));
        }
    }
    if start_period.is_some_and(|period| period > *PROBE_DURATION_RANGE.end()) {
        return invalid("health start period: must not exceed 24 h");
    }
    if *retries == Some(0) || ready.is_some_and(|ready| ready.retries == 0) {
        return invalid("health and readiness: retries must be at least 1");
    }
    if let HealthTest::Probe(health_probe) = test {
        probe("health", health_probe)?;
    }
    ready.map_or(Ok(()), |ready| probe("readiness", &ready.probe))
}

pub(super) fn probe(probe_name: &str, probe: &Probe) -> Result<(), Rejection> {
    let texts = match probe {
        Probe::Command(args) if args.first().is_none_or(String::is_empty) => {
            return invalid(format!("{probe_name}: a probe needs a command to run"));
        }
        Probe::Command(args) => args.as_slice(),
        Probe::Shell(line) => std::slice::from_ref(line),
        Probe::Http(HttpProbe { port: 0, .. })
        | Probe::Grpc(crate::model::GrpcProbe { port: 0, .. })
        | Probe::Tcp(0) => {
            return invalid(format!("{probe_name}: invalid port 0"));
        }
        Probe::Http(HttpProbe { path, headers, .. }) => {
            super::pod_options::check_headers(probe_name, headers)?;
            if !path.starts_with('/') || path.chars().any(|c| c.is_whitespace() || c.is_control()) {
                return invalid(format!(
                    "{probe_name}: invalid path `{}`; it must begin with `/` and contain no spaces",
                    sanitize_for_display(path)
                ));
            }
            std::slice::from_ref(path)
        }
        Probe::Grpc(request) => std::slice::from_ref(&request.service),
        Probe::Tcp(_) => &[],
    };
    if texts.iter().any(|text| text.contains('\0') || text.len() > TEXT_MAX) {
        return invalid(format!("{probe_name}: probe arguments must not contain NUL or exceed 64 KiB each"));
    }
    Ok(())
}

fn check_endpoint(spec: &EndpointSpec) -> Result<(), Rejection> {
    let is_ingress = |port: &PortSpec| port.mode == PortMode::Ingress;
    if spec.mode == EndpointMode::Dnsrr && spec.ports.iter().any(is_ingress) {
        return invalid(
            "endpoint mode: a port published with mode ingress cannot be used with dnsrr; publish it with mode=host",
        );
    }
    if spec.mode == EndpointMode::Dnsrr && spec.client_affinity {
        return invalid(
            "client affinity: not supported with dnsrr, which has no virtual IP; clients pick a task themselves",
        );
    }
    let mut seen: BTreeMap<_, Vec<Option<IpAddr>>> = BTreeMap::new();
    for port in &spec.ports {
        if port.target == 0 || port.published == Some(0) {
            return invalid("publish: invalid port 0");
        }
        if let Some(published) = port.published {
            let bound_ips = seen.entry((published, port.protocol)).or_default();
            if bound_ips.iter().any(|other| other.zip(port.host_ip).is_none_or(|(its, own)| its == own)) {
                return invalid(format!("publish: duplicate port {published}"));
            }
            bound_ips.push(port.host_ip);
        }
        if let Some(address) = port.host_ip.filter(|it| it.is_unspecified() || it.is_multicast()) {
            return invalid(format!(
                "publish: {address} is not an address of a node; omit it to listen on all addresses"
            ));
        }
        if port.proxy_protocol && port.protocol != Protocol::Tcp {
            return invalid(format!("publish: port {}: the PROXY protocol requires TCP", port.target));
        }
    }
    check_subsets(spec)?;
    check_allow_list(&spec.allow)
}

fn check_subsets(spec: &EndpointSpec) -> Result<(), Rejection> {
    if spec.subsets.len() > SUBSETS_MAX {
        return invalid(format!(
            "endpoint: selectors divide the tasks into too many subsets (maximum {SUBSETS_MAX})"
        ));
    }
    for subset in &spec.subsets {
        let is_declared = |endpoint: &crate::model::NamedEndpoint| {
            spec.find_named(endpoint.name())
                .is_some_and(|it| it.ports().is_some() == endpoint.ports().is_some())
        };
        if (subset.port_targets.len(), subset.route_targets.len()) != (spec.ports.len(), spec.http.len())
            || subset.named.len() > spec.named.len()
            || !subset.named.iter().all(is_declared)
        {
            return invalid(
                "endpoint: some tasks have their own ports, routes or named endpoints; change these in the manifests",
            );
        }
        check_allow_list(&subset.allow)?;
    }
    Ok(())
}

fn check_allow_list(entries: &[Allow]) -> Result<(), Rejection> {
    if entries.len() > ALLOW_ENTRIES_MAX {
        return invalid(format!("allow from: too many entries (maximum {ALLOW_ENTRIES_MAX})"));
    }
    let mut seen = BTreeSet::new();
    for entry in entries {
        if !entry.is_pattern() {
            name("allowed service", local_name(&entry.from))?;
        }
        if entry.is_pattern() && entry.tasks.is_some() {
            return invalid(format!("allow from: {entry} selects tasks, so it must name one service"));
        }
        if entry.port.is_some_and(|(port, _)| port == 0) {
            return invalid("allow from: invalid port 0");
        }
        if !seen.insert(entry) {
            return invalid(format!("allow from: duplicate entry {entry}"));
        }
    }
    Ok(())
}

pub(super) fn is_path(path: &str) -> bool {
    let has_parent_component = path.split('/').any(|part| part == "..");
    path.starts_with('/') && path.len() < 4096 && !path.contains('\0') && !has_parent_component
}

/// Whether `text` is a valid hostname or a template. The task's node checks a template's length after expanding it.
fn is_hostname(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let sample = Placeholders::for_planned_service("s", Slot::Replica(1), "n", "n");
    (text.contains("{{") || (1..=64).contains(&text.len())) && sample.expand(text).chars().all(is_allowed)
}

pub(super) fn invalid<T>(reason: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection::Invalid(reason.into()))
}
