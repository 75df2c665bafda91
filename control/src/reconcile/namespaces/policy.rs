//! The rules that a single spec must satisfy: admission policies, and its namespace's bounds on containers.

use super::demand::has_unbounded_volume_count;
use crate::model::{
    AdmissionPolicy, Mount, Namespace, QuotaResource, Resources, ServiceSpec, is_generated_volume_name,
    local_name, namespace_of,
};
use crate::reconcile::quota::{self, Amounts};
use crate::rejection::Rejection;
use crate::rules::images::{DOCKER_HUB, registry_host};
use crate::state::State;
use crate::util::spelling::sanitize_for_display;

const REGISTRIES_MAX: usize = 100;
const PREFIX_BYTES_MAX: usize = 255;

type ResourceGetter = fn(Resources) -> u64;
const RESOURCES: [(QuotaResource, ResourceGetter); 2] =
    [(QuotaResource::Cpu, |it| it.nano_cpus), (QuotaResource::Memory, |it| it.memory_bytes)];

/// A rule that a spec breaks.
pub(super) struct Violation {
    /// `violates RULE of OWNER: FIELD …`
    pub(super) message: String,
    is_enforced: bool,
}

/// Checks that a namespace may use an image's registry. Call this before contacting it.
pub fn check_image(state: &State, namespace: &str, reference: &str) -> Result<(), Rejection> {
    let violations =
        policy_violations(state, namespace, |policy| Vec::from_iter(check_registry(policy, reference)));
    reject("the request", violations)
}

/// Checks the settings of a policy.
pub(crate) fn validate_policy(policy: &AdmissionPolicy) -> Result<(), Rejection> {
    if policy.allowed_registries.len() > REGISTRIES_MAX {
        return Err(Rejection::Invalid(format!(
            "allow-registry: too many prefixes (maximum {REGISTRIES_MAX})"
        )));
    }
    let is_segment = |(at, text): (usize, &str)| {
        !text.is_empty()
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c) || at == 0 && ":[]".contains(c))
    };
    let is_valid = |it: &str| {
        it.len() <= PREFIX_BYTES_MAX && it.trim_end_matches('/').split('/').enumerate().all(is_segment)
    };
    policy.allowed_registries.iter().find(|it| !is_valid(it)).map_or(Ok(()), |prefix| {
        Err(Rejection::Invalid(format!(
            "allow-registry: invalid prefix `{}`; use a registry with an optional path, such as ghcr.io/acme",
            sanitize_for_display(prefix)
        )))
    })
}

pub(super) fn check_spec(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    reject(&spec.name, violations(state, spec))
}

pub(super) fn violations(state: &State, spec: &ServiceSpec) -> Vec<Violation> {
    let name = namespace_of(&spec.name);
    let mut all_violations = policy_violations(state, name, |policy| {
        let mut broken_rules = Vec::new();
        for image in spec.task.containers.iter().map(|it| &it.image) {
            broken_rules.extend(check_registry(policy, image));
            if policy.requires_digest && !image.contains('@') {
                let image = sanitize_for_display(image);
                broken_rules.push((
                    "require-digest",
                    format!("image {image} has no digest; write it as NAME@sha256:…"),
                ));
            }
        }
        for (location, resource, limit, _) in container_amounts(spec) {
            if policy.requires_limits && limit == 0 {
                broken_rules.push((
                    "require-limits",
                    format!("{location}resources.limits has no {resource}; set --limit-{resource}"),
                ));
            }
        }
        broken_rules
    });
    let bounds = state.namespace(name).map(|it| check_bounds(it, spec)).unwrap_or_default();
    all_violations.extend(bounds.into_iter().map(|(rule, why)| Violation {
        message: format!("violates {rule} of namespace {name}: {why}"),
        is_enforced: true,
    }));
    all_violations
}

fn reject(subject: &str, violations: Vec<Violation>) -> Result<(), Rejection> {
    let lines: Vec<_> =
        violations.iter().filter(|it| it.is_enforced).map(|it| format!("{subject} {}", it.message)).collect();
    if lines.is_empty() { Ok(()) } else { Err(Rejection::FailedPrecondition(lines.join("\n"))) }
}

/// Runs `check` on the cluster's and the namespace's policy. `check` returns the name of each violated rule with the
/// reason.
fn policy_violations(
    state: &State,
    namespace: &str,
    check: impl Fn(&AdmissionPolicy) -> Vec<(&'static str, String)>,
) -> Vec<Violation> {
    let cluster_policy = state.cluster().map(|it| (&it.settings.policy, "the", "cluster"));
    let namespace_policy = state.namespace(namespace).map(|it| (&it.policy, "namespace", namespace));
    let violations = cluster_policy.into_iter().chain(namespace_policy).flat_map(|(policy, kind, owner)| {
        check(policy).into_iter().map(move |(rule, why)| Violation {
            message: format!("violates the policy {rule} of {kind} {owner}: {why}"),
            is_enforced: !policy.only_warns,
        })
    });
    violations.collect()
}

fn check_registry(policy: &AdmissionPolicy, image: &str) -> Option<(&'static str, String)> {
    let allowed = &policy.allowed_registries;
    (!allowed.is_empty() && !allowed.iter().any(|prefix| has_prefix(image, prefix))).then(|| {
        (
            "allow-registry",
            format!("image {} is not from {}", sanitize_for_display(image), allowed.join(" or ")),
        )
    })
}

/// Whether the normalized name of an image begins with these whole path segments.
fn has_prefix(image: &str, prefix: &str) -> bool {
    let prefix = format!("{}/", prefix.trim_end_matches('/'));
    let (host, path) = split_registry(image.split('@').next().unwrap_or_default());
    let (allowed_host, allowed_path) = split_registry(&prefix);
    let path = path.split(':').next().unwrap_or_default();
    let library = if host == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
    host.eq_ignore_ascii_case(allowed_host)
        && format!("{library}{path}/").starts_with(allowed_path)
        && path.split('/').all(|segment| segment != "..")
}

fn split_registry(name: &str) -> (&str, &str) {
    let host = registry_host(name);
    let with_registry = name.split_once('/').filter(|(first, _)| [host, "index.docker.io"].contains(first));
    (host, with_registry.map_or(name, |(_, path)| path))
}

/// Each container's limit and reservation of CPU and memory, with a prefix for messages about it.
fn container_amounts(spec: &ServiceSpec) -> impl Iterator<Item = (String, QuotaResource, u64, u64)> {
    spec.task.containers.iter().enumerate().flat_map(|(index, container)| {
        let location = if index == 0 {
            String::new()
        } else {
            format!("container {}: ", sanitize_for_display(&container.name))
        };
        let (limits, reserved) = spec.task.container_resources(index);
        RESOURCES.map(|(resource, amount)| (location.clone(), resource, amount(limits), amount(reserved)))
    })
}

/// Checks a spec against the namespace's per-container minimums and maximums, and that its usage is bounded wherever a
/// quota applies.
fn check_bounds(namespace: &Namespace, spec: &ServiceSpec) -> Vec<(String, String)> {
    let mut violations = Vec::new();
    let cost = Amounts::of_task(&spec.task);
    for (location, resource, limit, reserved) in container_amounts(spec) {
        let amount = |resources: Resources| {
            if resource == QuotaResource::Cpu { resources.nano_cpus } else { resources.memory_bytes }
        };
        let [min, max] = [namespace.container_min, namespace.container_max].map(amount);
        let effective = if reserved == 0 { limit } else { reserved };
        let flags = format!("--reserve-{resource} or --limit-{resource}");
        if max > 0 && !(1..=max).contains(&limit) {
            violations.push((
                format!("max-{resource}"),
                format!("{location}set --limit-{resource} to at most {}", resource.format(max)),
            ));
        }
        let limits_quota =
            if resource.is_cpu() { QuotaResource::CpuLimits } else { QuotaResource::MemoryLimits };
        if limit == 0 && namespace.limit(limits_quota).is_some() {
            violations.push((
                format!("the {limits_quota} quota"),
                format!("{location}the container has no {resource} limit; set --limit-{resource}"),
            ));
        }
        if effective < min {
            violations.push((
                format!("min-{resource}"),
                format!("{location}set {flags} to at least {}", resource.format(min)),
            ));
        } else if effective == 0 && namespace.limit(resource).is_some() {
            violations.push((
                format!("the {resource} quota"),
                format!("{location}{resource} use is unbounded; set {flags}"),
            ));
        }
    }
    // Reject a job if a single task exceeds the quota; otherwise a cron job's runs would wait forever.
    if let Some((resource, limit)) =
        quota::first_exceeded_limit(namespace, Amounts::default(), cost, false).filter(|_| spec.mode.is_job())
    {
        let reason =
            format!("one task needs {} of {}", resource.format(cost[resource]), resource.format(limit));
        violations.push((format!("the {resource} quota"), reason));
    }
    let counts_volumes = namespace.limit(QuotaResource::Volumes).is_some();
    for mount in spec.task.mounts().filter(|_| counts_volumes) {
        if let Mount::Volume { source, .. } = mount
            && (has_unbounded_volume_count(source, spec.mode.is_global())
                || is_generated_volume_name(local_name(source)))
        {
            let reason = format!(
                "mount {} cannot be counted; use an ordinary, fixed name",
                sanitize_for_display(source)
            );
            violations.push(("the volumes quota".into(), reason));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_matches_whole_segments_of_the_normalized_name() {
        for (image, prefix, expected) in [
            ("nginx:1", "docker.io/library", true),
            ("index.docker.io/nginx@sha256:aa", "docker.io/library/nginx", true),
            ("acme/web", "acme", true),
            ("acme", "acme", false),
            ("ghcr.io/acme/web:1", "ghcr.io/acme/", true),
            ("ghcr.io/acme2/web", "ghcr.io/acme", false),
            ("ghcr.io/acme/../other/web", "ghcr.io/acme", false),
            ("ghcr.io.test/web", "ghcr.io", false),
            ("ghcr.io", "ghcr.io", false),
            ("localhost:5000/web", "localhost:5000", true),
            ("localhost:5000/web", "localhost", false),
        ] {
            assert_eq!(has_prefix(image, prefix), expected, "{image} in {prefix}");
        }
    }
}
