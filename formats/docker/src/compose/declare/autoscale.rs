//! `x-autoscale`, a service's autoscaling policy.

use super::deploy::ServiceKind;
use super::{Applied, Cursor, Draft, Key, handled_elsewhere, parse_object};
use rswarm_control::model::AutoscalePolicy;
use rswarm_control::reconcile::autoscale::{check_policy, parse_cpu_target};

pub(super) const KEYS: &[Key<Draft>] =
    &[("x-autoscale", Applied(handled_elsewhere), "an [autoscaling](autoscaling.md) policy")];

pub(super) const POLICY_KEYS: &[Key<AutoscalePolicy>] = &[
    ("cpu", Applied(|from, into| into.cpu_percent = from.parse_with(parse_cpu_target).unwrap_or(0)), ""),
    (
        "idle_timeout",
        Applied(|from, into| into.idle_timeout = from.duration().unwrap_or(into.idle_timeout)),
        "",
    ),
    ("max", Applied(|from, into| into.max = from.number().unwrap_or(u32::MAX)), "required"),
    ("min", Applied(|from, into| into.min = from.number().unwrap_or(0)), ""),
    ("rps", Applied(|from, into| into.rps = from.number().unwrap_or(0)), ""),
    (
        "scale_down_delay",
        Applied(|from, into| into.scale_down_delay = from.duration().unwrap_or_default()),
        "",
    ),
    ("schedule", Applied(parse_schedules), "one or a list"),
    (
        "wake_timeout",
        Applied(|from, into| into.wake_timeout = from.duration().unwrap_or(into.wake_timeout)),
        "",
    ),
    ("warmup", Applied(|from, into| into.warmup = from.duration().unwrap_or_default()), ""),
];

/// Reads `x-autoscale`, after the service's other keys.
pub(super) fn parse_policy(service: &Cursor<'_>, draft: &Draft) -> Option<AutoscalePolicy> {
    let from = service.get("x-autoscale")?;
    if !from.is_map() || from.get("max").is_none() {
        from.reject("expected a mapping with `max`, such as `{min: 1, max: 10, cpu: 70%}`");
        return None;
    }
    let mut policy = AutoscalePolicy::default();
    parse_object(&from, &[POLICY_KEYS], &mut policy);
    if draft.mode != ServiceKind::Replicated {
        from.reject("only replicated services can be autoscaled; remove this key");
    } else if draft.replicas.or(draft.scale) == Some(0) && policy.min > 0 {
        from.reject("the policy would override 0 replicas; remove this key to stop the service");
    } else if policy.rps == 0
        && from.get("cpu").is_some_and(|it| it.text().map(parse_cpu_target) == Some(Ok(0)))
    {
        from.reject("`cpu: 0` leaves no target for autoscaling; set `rps`");
    } else if let Err(reason) = check_policy(&policy) {
        from.reject(reason);
    }
    for at in
        ["idle_timeout", "wake_timeout"].iter().filter_map(|key| from.get(key)).filter(|_| policy.min > 0)
    {
        at.warn("this timeout has no effect without `min: 0`");
    }
    Some(policy)
}

fn parse_schedules(from: &Cursor<'_>, into: &mut AutoscalePolicy) {
    into.schedules = from.one_or_many().iter().filter_map(|it| it.text()).map(str::to_owned).collect();
}
