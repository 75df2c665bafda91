//! Validates an autoscaling policy, both on its own and against its service.

use crate::model::{AutoscalePolicy, Mode, Service, ServiceSpec};
use crate::schedule::window::WeeklyWindow;
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use crate::{rules::http, rules::writers};
use std::time::Duration;

const SCHEDULES_MAX: usize = 10;
const SCHEDULE_BYTES_MAX: usize = 128;

/// Checks the values of a policy.
///
/// # Errors
/// A message that names the invalid value and is safe to print.
pub fn check_policy(policy: &AutoscalePolicy) -> Result<(), String> {
    let min = policy.min;
    let max = policy.max;
    if max < min.max(1) {
        return Err(format!("the maximum replica count is {max}, but must be at least {}", min.max(1)));
    }
    for (name, value, min_secs, max_hours) in [
        ("warmup", policy.warmup, 0, 1),
        ("scale-down delay", policy.scale_down_delay, 0, 24),
        ("idle timeout", policy.idle_timeout, 1, 168),
        ("wake timeout", policy.wake_timeout, 1, 1),
    ] {
        if !(Duration::from_secs(min_secs)..=Duration::from_secs(max_hours * 3600)).contains(&value) {
            return Err(format!("the {name} must be between {min_secs}s and {max_hours}h"));
        }
    }
    if policy.schedules.len() > SCHEDULES_MAX {
        return Err(format!("too many schedules: {} (maximum {SCHEDULES_MAX})", policy.schedules.len()));
    }
    for text in &policy.schedules {
        let invalid = |reason| format!("invalid schedule `{}`: {reason}", sanitize_for_display(text));
        if !(1..=max).contains(&parse_schedule(text).map_err(invalid)?.1) {
            return Err(invalid(format!("min must be between 1 and the maximum of {max}")));
        }
    }
    Ok(())
}

/// Parses a CPU target such as `70%`.
///
/// # Errors
/// If the text is neither a whole percentage nor `0`. A bare number is rejected because it could mean cores.
pub fn parse_cpu_target(text: &str) -> Result<u32, &'static str> {
    let digits = text.strip_suffix('%').or((text == "0").then_some(text));
    digits.and_then(|it| it.parse().ok()).ok_or("expected a whole percentage, such as 70%")
}

/// Parses a schedule into its weekly time window and its minimum replica count.
pub(super) fn parse_schedule(text: &str) -> Result<(WeeklyWindow, u32), String> {
    if text.len() > SCHEDULE_BYTES_MAX || !text.bytes().all(|it| it == b' ' || it.is_ascii_graphic()) {
        return Err(format!("expected at most {SCHEDULE_BYTES_MAX} printable ASCII characters"));
    }
    let parts = text.rsplit_once(" min=").and_then(|(window, min)| Some((window, min.parse().ok()?)));
    let (window, min) = parts.ok_or("expected the form `Mon-Fri 08:00-18:00 Europe/Berlin min=6`")?;
    Ok((WeeklyWindow::parse(window)?, min))
}

/// Why a service cannot follow its policy now, with the fix.
pub(crate) fn conflict(state: &State, service: &Service) -> Option<String> {
    let policy = &service.autoscale.as_ref()?.policy;
    replica_conflict(policy, &service.spec).or_else(|| route_conflict(state, policy, &service.spec))
}

/// The reason, if any, why a service with this spec cannot be scaled within the policy's replica range.
pub(crate) fn replica_conflict(policy: &AutoscalePolicy, spec: &ServiceSpec) -> Option<String> {
    if !matches!(spec.mode, Mode::Replicated { .. }) {
        return Some(format!(
            "only replicated services can be autoscaled, and this one is {}",
            spec.mode.name()
        ));
    }
    if spec.task.containers.iter().any(|it| it.options.standalone) {
        return Some("a standalone container cannot be autoscaled; create a service".into());
    }
    if policy.max <= 1 {
        return None;
    }
    if let Some(address) = spec.task.addresses.values().next() {
        return Some(format!(
            "replicas cannot share the static address {address}; remove it, or set the maximum to 1"
        ));
    }
    writers::volume_shared_by_replicas(&spec.task).map(|name| {
        format!("replicas would share the writable volume {name}; use `{name}-{{{{.Task.Slot}}}}`, mount it read-only, or set the maximum to 1")
    })
}

/// Returns an error message if the policy (scale to zero, or a request rate target) depends on traffic that would
/// bypass the gateways.
pub(crate) fn route_conflict(state: &State, policy: &AutoscalePolicy, spec: &ServiceSpec) -> Option<String> {
    let has_labels = || {
        state.cluster().is_some_and(|it| {
            let labels = http::exposed_labels(&it.settings, spec);
            !labels.is_empty() && rswarm_routes::labels::is_enabled(&labels) != Some(false)
        })
    };
    let has_route = || !spec.task.uses_host_network() && (!spec.endpoint.http.is_empty() || has_labels());
    let reason = if policy.min == 0 && !has_route() {
        "a minimum of 0 requires an HTTP route, because only requests wake a service; add a route, or raise the minimum"
    } else if policy.min == 0 && !spec.endpoint.ports.is_empty() {
        "a minimum of 0 replicas excludes published ports, which cannot wake a service; remove them, or raise the minimum"
    } else if policy.rps != 0 && !has_route() {
        "a request rate target requires an HTTP route; add a route, or use a CPU target"
    } else {
        return None;
    };
    Some(reason.into())
}

/// Why autoscaling is suspended, and how to resume it.
pub(crate) fn suspension(service: &Service) -> Option<String> {
    let autoscale = service.autoscale.as_ref().filter(|it| it.is_suspended)?;
    let count = autoscale.replicas;
    let min = autoscale.policy.min.max(1);
    let max = autoscale.policy.max;
    Some(format!(
        "autoscaling is suspended by a manual count of {count}; a count from {min} to {max} resumes it"
    ))
}

/// The warning for a user who changes a service whose autoscaling is suspended or can scale to zero.
pub(crate) fn warning(service: &Service) -> Option<String> {
    const IDLE: &str = "only HTTP requests through its routes wake it; while it is idle, connections to its virtual IP are rejected";
    let text = suspension(service).or_else(|| service.wake_timeout().map(|_| IDLE.into()))?;
    Some(format!("service {}: {text}", service.spec.name))
}
