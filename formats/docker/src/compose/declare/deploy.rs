//! `deploy`: a service's replicas, placement, resources, and update and restart policies.

use super::limits::{parse_byte_size, parse_cpu_count, parse_gpus, parse_pids_limit};
use super::{Applied, Cursor, Draft, Key, parse_object, sanitize_for_display};
use crate::short;
use rswarm_control::model::{Constraint, ConstraintKey, Mode, Placement, PlacementPreference};
use rswarm_control::model::{RestartCondition, RestartPolicy, Scheduling, UpdateConfig};
use std::time::Duration;

/// The service-level keys: `deploy` and its legacy equivalents.
pub(super) const KEYS: &[Key<Draft>] = &[
    ("deploy", Applied(|from, into| parse_object(from, &[DEPLOY_KEYS], into)), ""),
    ("restart", Applied(|from, into| into.legacy_restart = from.parse_with(parse_restart)), ""),
    ("scale", Applied(|from, into| into.scale = from.number()), "as `deploy.replicas`"),
];

pub(super) const DEPLOY_KEYS: &[Key<Draft>] = &[
    ("endpoint_mode", Applied(|from, into| into.endpoint.mode = from.parse_enum().unwrap_or_default()), ""),
    ("labels", Applied(|from, into| into.labels.extend(from.labels())), "of the service"),
    ("mode", Applied(|from, into| into.mode = from.parse_one_of(MODES).unwrap_or_default()), "jobs, too"),
    ("placement", Applied(|from, into| parse_object(from, &[PLACEMENT_KEYS], &mut into.placement)), ""),
    (
        "replicas",
        Applied(|from, into| into.replicas = from.number()),
        "if omitted, the current replica count is kept",
    ),
    ("resources", Applied(|from, into| parse_object(from, &[RESOURCE_KEYS], into)), ""),
    ("restart_policy", Applied(restart_policy), ""),
    (
        "rollback_config",
        Applied(|from, into| parse_object(from, &[UPDATE_KEYS], &mut into.rollback)),
        "as `update_config`",
    ),
    ("update_config", Applied(|from, into| parse_object(from, &[UPDATE_KEYS], &mut into.update)), ""),
];

/// Reads a service's `x-priority`, `x-preempt` and `x-max-disrupted`.
pub(super) fn parse_scheduling(service: &Cursor<'_>) -> Option<Scheduling> {
    let mut scheduling: Option<Scheduling> = None;
    if let Some(priority) = service.get("x-priority").and_then(|from| from.number()) {
        scheduling.get_or_insert_default().priority = priority;
    }
    if let Some(from) = service.get("x-preempt") {
        scheduling.get_or_insert_default().preempts = from.boolean();
    }
    if let Some(from) = service.get("x-max-disrupted") {
        match from.number() {
            Some(0) => from.reject("must be at least 1, or the service's nodes could never be drained"),
            max => scheduling.get_or_insert_default().max_disrupted = max.unwrap_or_default(),
        }
    }
    scheduling
}

/// The kind of a service.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ServiceKind {
    #[default]
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

const MODES: &[(&str, ServiceKind)] = &[
    ("replicated", ServiceKind::Replicated),
    ("global", ServiceKind::Global),
    ("replicated-job", ServiceKind::ReplicatedJob),
    ("global-job", ServiceKind::GlobalJob),
];

impl ServiceKind {
    pub(super) fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob | Self::GlobalJob)
    }

    /// The service mode, with the replica count if the file specifies one.
    pub(super) fn mode(self, from: &Cursor<'_>, replicas: Option<u32>) -> Mode {
        if replicas.is_some() && matches!(self, Self::Global | Self::GlobalJob) {
            from.reject("a global service runs one task per node; remove the replica count");
        }
        let count = replicas.unwrap_or(1);
        let deadline = Duration::ZERO;
        match self {
            Self::Replicated => Mode::Replicated { replicas: count },
            Self::Global => Mode::Global,
            Self::ReplicatedJob => Mode::ReplicatedJob { completions: count, max_concurrent: 0, deadline },
            Self::GlobalJob => Mode::GlobalJob { deadline },
        }
    }
}

pub(super) const PLACEMENT_KEYS: &[Key<Placement>] = &[
    (
        "constraints",
        Applied(|from, into| into.constraints.extend(from.parse_each(str::parse::<Constraint>))),
        "",
    ),
    (
        "max_replicas_per_node",
        Applied(|from, into| into.max_per_node = from.number().unwrap_or_default()),
        "",
    ),
    ("preferences", Applied(parse_preferences), "`spread`"),
];

pub(super) const PREFERENCE_KEYS: &[Key<Option<ConstraintKey>>] =
    &[("spread", Applied(|from, into| *into = from.parse_with(str::parse)), "")];

fn parse_preferences(from: &Cursor<'_>, into: &mut Placement) {
    for item in from.items() {
        let mut spread = None;
        parse_object(&item, &[PREFERENCE_KEYS], &mut spread);
        into.preferences.extend(spread.map(PlacementPreference::Spread));
    }
}

const RESOURCE_KEYS: &[Key<Draft>] = &[
    ("limits", Applied(|from, into| parse_object(from, &[LIMIT_KEYS], into)), ""),
    ("reservations", Applied(|from, into| parse_object(from, &[RESERVATION_KEYS], into)), ""),
];

pub(super) const LIMIT_KEYS: &[Key<Draft>] = &[
    ("cpus", Applied(|from, into| into.resources.limits.nano_cpus = parse_cpu_count(from)), ""),
    ("memory", Applied(|from, into| into.resources.limits.memory_bytes = parse_byte_size(from)), ""),
    ("pids", Applied(|from, into| into.resources.bounds.pids = parse_pids_limit(from)), ""),
];

pub(super) const RESERVATION_KEYS: &[Key<Draft>] = &[
    ("cpus", Applied(|from, into| into.resources.reservations.nano_cpus = parse_cpu_count(from)), ""),
    ("devices", Applied(parse_gpus), "as `gpus`"),
    ("generic_resources", Applied(parse_generic_resources), ""),
    ("memory", Applied(|from, into| into.resources.reservations.memory_bytes = parse_byte_size(from)), ""),
];

fn parse_generic_resources(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        let spec = item.get("discrete_resource_spec");
        let value = |key: &str| spec.as_ref()?.get(key);
        match (value("kind").and_then(|kind| kind.text()), value("value").and_then(|value| value.number())) {
            (Some(kind), Some(count)) => {
                into.resources.generic.insert(kind.to_owned(), count);
            }
            _ => item.reject("expected a `discrete_resource_spec` with a `kind` and a numeric `value`"),
        }
    }
}

/// Parses a restart policy in the legacy `restart` syntax.
fn parse_restart(text: &str) -> Result<RestartPolicy, String> {
    let policy = |condition| RestartPolicy { condition, ..RestartPolicy::default() };
    let invalid = || {
        format!(
            "invalid restart policy `{}`; expected no, always, unless-stopped or on-failure[:ATTEMPTS]",
            sanitize_for_display(text)
        )
    };
    match text.split_once(':').unwrap_or((text, "")) {
        ("always" | "unless-stopped", "") => Ok(policy(RestartCondition::Any)),
        ("no" | "false", "") => Ok(policy(RestartCondition::None)),
        ("on-failure", "") => Ok(policy(RestartCondition::OnFailure)),
        ("on-failure", attempts) => {
            let attempts: u32 = attempts.parse().map_err(|_| invalid())?;
            let max_attempts = Some(attempts).filter(|attempts| *attempts > 0);
            Ok(RestartPolicy { max_attempts, ..policy(RestartCondition::OnFailure) })
        }
        _ => Err(invalid()),
    }
}

pub(super) const RESTART_KEYS: &[Key<RestartPolicy>] = &[
    (
        "condition",
        Applied(|from, into| into.condition = from.parse_enum().unwrap_or(into.condition)),
        "`none`, `on-failure` or `any`",
    ),
    ("delay", Applied(|from, into| into.delay = from.duration().unwrap_or(into.delay)), ""),
    ("max_attempts", Applied(parse_max_attempts), ""),
    ("window", Applied(|from, into| into.window = from.duration().unwrap_or_default()), ""),
];

fn restart_policy(from: &Cursor<'_>, into: &mut Draft) {
    let mut policy = RestartPolicy::default();
    parse_object(from, &[RESTART_KEYS], &mut policy);
    into.restart = Some(policy);
}

fn parse_max_attempts(from: &Cursor<'_>, into: &mut RestartPolicy) {
    into.max_attempts = from.number::<u32>().filter(|attempts| *attempts > 0);
}

pub(super) const UPDATE_KEYS: &[Key<UpdateConfig>] = &[
    ("delay", Applied(|from, into| into.delay = from.duration().unwrap_or_default()), ""),
    (
        "failure_action",
        Applied(|from, into| into.failure_action = from.parse_enum().unwrap_or(into.failure_action)),
        "`pause`, `continue` or `rollback`",
    ),
    ("max_failure_ratio", Applied(max_failure_ratio), ""),
    ("monitor", Applied(|from, into| into.monitor = from.duration().unwrap_or(into.monitor)), ""),
    (
        "order",
        Applied(|from, into| into.order = from.parse_enum().unwrap_or(into.order)),
        "`stop-first` or `start-first`",
    ),
    ("parallelism", Applied(|from, into| into.parallelism = from.number().unwrap_or(1)), ""),
];

fn max_failure_ratio(from: &Cursor<'_>, into: &mut UpdateConfig) {
    into.max_failure_permille = from.parse_with(short::parse_permille).unwrap_or_default();
}
