//! `deploy`: a service's replicas, placement, resources, and update and restart policies.

use super::limits::{bytes, cpus, gpus, pids};
use super::{Applied, Cursor, Draft, Key, object, shown};
use crate::short;
use rswarm_control::model::{Constraint, ConstraintKey, Mode, Placement, Preference};
use rswarm_control::model::{RestartCondition, RestartPolicy, UpdateConfig};
use std::time::Duration;

/// The service-level keys: `deploy` and its legacy equivalents.
pub(super) const KEYS: &[Key<Draft>] = &[
    ("deploy", Applied(|from, into| object(from, &[DEPLOY], into)), ""),
    ("restart", Applied(|from, into| into.legacy_restart = from.parsed(restart)), ""),
    ("scale", Applied(|from, into| into.scale = from.number()), "as `deploy.replicas`"),
];

pub(super) const DEPLOY: &[Key<Draft>] = &[
    ("endpoint_mode", Applied(|from, into| into.endpoint.mode = from.choice().unwrap_or_default()), ""),
    ("labels", Applied(|from, into| into.labels.extend(from.labels())), "of the service"),
    ("mode", Applied(|from, into| into.mode = from.named(MODES).unwrap_or_default()), "jobs, too"),
    ("placement", Applied(|from, into| object(from, &[PLACEMENT], &mut into.placement)), ""),
    (
        "replicas",
        Applied(|from, into| into.replicas = from.number()),
        "if omitted, the current replica count is kept",
    ),
    ("resources", Applied(|from, into| object(from, &[RESOURCES], into)), ""),
    ("restart_policy", Applied(restart_policy), ""),
    (
        "rollback_config",
        Applied(|from, into| object(from, &[UPDATE], &mut into.rollback)),
        "as `update_config`",
    ),
    ("update_config", Applied(|from, into| object(from, &[UPDATE], &mut into.update)), ""),
];

/// The kind of a service.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

const MODES: &[(&str, Kind)] = &[
    ("replicated", Kind::Replicated),
    ("global", Kind::Global),
    ("replicated-job", Kind::ReplicatedJob),
    ("global-job", Kind::GlobalJob),
];

impl Kind {
    pub(super) fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob | Self::GlobalJob)
    }

    /// The service mode, with the replica count if the file specifies one.
    pub(super) fn mode(self, from: &Cursor<'_>, replicas: Option<u32>) -> Mode {
        if replicas.is_some() && matches!(self, Self::Global | Self::GlobalJob) {
            from.reject("a global service runs one task per node; remove the replica count");
        }
        let (count, deadline) = (replicas.unwrap_or(1), Duration::ZERO);
        match self {
            Self::Replicated => Mode::Replicated { replicas: count },
            Self::Global => Mode::Global,
            Self::ReplicatedJob => Mode::ReplicatedJob { completions: count, max_concurrent: 0, deadline },
            Self::GlobalJob => Mode::GlobalJob { deadline },
        }
    }
}

pub(super) const PLACEMENT: &[Key<Placement>] = &[
    ("constraints", Applied(|from, into| into.constraints.extend(from.each(str::parse::<Constraint>))), ""),
    (
        "max_replicas_per_node",
        Applied(|from, into| into.max_per_node = from.number().unwrap_or_default()),
        "",
    ),
    ("preferences", Applied(preferences), "`spread`"),
];

pub(super) const PREFERENCE: &[Key<Option<ConstraintKey>>] =
    &[("spread", Applied(|from, into| *into = from.parsed(str::parse)), "")];

fn preferences(from: &Cursor<'_>, into: &mut Placement) {
    for item in from.items() {
        let mut spread = None;
        object(&item, &[PREFERENCE], &mut spread);
        into.preferences.extend(spread.map(Preference::Spread));
    }
}

const RESOURCES: &[Key<Draft>] = &[
    ("limits", Applied(|from, into| object(from, &[LIMITS], into)), ""),
    ("reservations", Applied(|from, into| object(from, &[RESERVATIONS], into)), ""),
];

pub(super) const LIMITS: &[Key<Draft>] = &[
    ("cpus", Applied(|from, into| into.resources.limits.nano_cpus = cpus(from)), ""),
    ("memory", Applied(|from, into| into.resources.limits.memory_bytes = bytes(from)), ""),
    ("pids", Applied(|from, into| into.resources.bounds.pids = pids(from)), ""),
];

pub(super) const RESERVATIONS: &[Key<Draft>] = &[
    ("cpus", Applied(|from, into| into.resources.reservations.nano_cpus = cpus(from)), ""),
    ("devices", Applied(gpus), "as `gpus`"),
    ("generic_resources", Applied(generic_resources), ""),
    ("memory", Applied(|from, into| into.resources.reservations.memory_bytes = bytes(from)), ""),
];

fn generic_resources(from: &Cursor<'_>, into: &mut Draft) {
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
fn restart(text: &str) -> Result<RestartPolicy, String> {
    let policy = |condition| RestartPolicy { condition, ..RestartPolicy::default() };
    let wrong = || {
        format!(
            "invalid restart policy `{}`; expected no, always, unless-stopped or on-failure[:ATTEMPTS]",
            shown(text)
        )
    };
    match text.split_once(':').unwrap_or((text, "")) {
        ("always" | "unless-stopped", "") => Ok(policy(RestartCondition::Any)),
        ("no" | "false", "") => Ok(policy(RestartCondition::None)),
        ("on-failure", "") => Ok(policy(RestartCondition::OnFailure)),
        ("on-failure", attempts) => {
            let attempts: u32 = attempts.parse().map_err(|_| wrong())?;
            let max_attempts = Some(attempts).filter(|attempts| *attempts > 0);
            Ok(RestartPolicy { max_attempts, ..policy(RestartCondition::OnFailure) })
        }
        _ => Err(wrong()),
    }
}

pub(super) const RESTART: &[Key<RestartPolicy>] = &[
    (
        "condition",
        Applied(|from, into| into.condition = from.choice().unwrap_or(into.condition)),
        "`none`, `on-failure` or `any`",
    ),
    ("delay", Applied(|from, into| into.delay = from.duration().unwrap_or(into.delay)), ""),
    ("max_attempts", Applied(max_attempts), ""),
    ("window", Applied(|from, into| into.window = from.duration().unwrap_or_default()), ""),
];

fn restart_policy(from: &Cursor<'_>, into: &mut Draft) {
    let mut policy = RestartPolicy::default();
    object(from, &[RESTART], &mut policy);
    into.restart = Some(policy);
}

fn max_attempts(from: &Cursor<'_>, into: &mut RestartPolicy) {
    into.max_attempts = from.number::<u32>().filter(|attempts| *attempts > 0);
}

pub(super) const UPDATE: &[Key<UpdateConfig>] = &[
    ("delay", Applied(|from, into| into.delay = from.duration().unwrap_or_default()), ""),
    (
        "failure_action",
        Applied(|from, into| into.failure_action = from.choice().unwrap_or(into.failure_action)),
        "`pause`, `continue` or `rollback`",
    ),
    ("max_failure_ratio", Applied(max_failure_ratio), ""),
    ("monitor", Applied(|from, into| into.monitor = from.duration().unwrap_or(into.monitor)), ""),
    (
        "order",
        Applied(|from, into| into.order = from.choice().unwrap_or(into.order)),
        "`stop-first` or `start-first`",
    ),
    ("parallelism", Applied(|from, into| into.parallelism = from.number().unwrap_or(1)), ""),
];

fn max_failure_ratio(from: &Cursor<'_>, into: &mut UpdateConfig) {
    into.max_failure_permille = from.parsed(short::permille).unwrap_or_default();
}
