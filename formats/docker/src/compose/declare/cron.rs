//! `x-cron`, which turns a service into a cron job.

use super::deploy::ServiceKind;
use super::schedule::parse_schedule;
use super::{Applied, Cursor, Draft, Key, handled_elsewhere, parse_object, sanitize_for_display};
use rswarm_control::model::{CronSpec, Mode, Overlap, RestartCondition, RestartPolicy};
use std::time::Duration;

pub(super) const KEYS: &[Key<Draft>] = &[(
    "x-cron",
    Applied(handled_elsewhere),
    "makes it a [cron job](stacks.md#cron-jobs): a schedule, a list of them, or a mapping",
)];

/// The value of `x-cron`.
#[derive(Default)]
pub(super) struct Cron {
    pub(super) spec: CronSpec,
    deadline: Duration,
    max_concurrent: u32,
}

pub(super) const CRON_KEYS: &[Key<Cron>] = &[
    ("at_most_once", Applied(|from, into| into.spec.at_most_once = from.boolean()), ""),
    ("catch_up", Applied(|from, into| into.spec.catch_up = from.duration().unwrap_or_default()), ""),
    (
        "deadline",
        Applied(|from, into| into.deadline = from.duration().unwrap_or_default()),
        "the time limit of a run",
    ),
    ("keep_failed", Applied(|from, into| into.spec.keep_failed = from.number().unwrap_or_default()), ""),
    (
        "keep_successful",
        Applied(|from, into| into.spec.keep_successful = from.number().unwrap_or_default()),
        "",
    ),
    (
        "max_concurrent",
        Applied(|from, into| into.max_concurrent = from.number().unwrap_or_default()),
        "how many of a run's replicas run at once",
    ),
    ("overlap", Applied(parse_overlap), "`skip`, `replace`, `allow` or `queue`"),
    ("schedule", Applied(handled_elsewhere), "required; an expression or a list"),
    ("spread", Applied(|from, into| into.spec.spread = from.duration().unwrap_or_default()), ""),
    ("timezone", Applied(handled_elsewhere), ""),
];

impl Cron {
    /// Copies `deadline` and `max_concurrent` from `x-cron` into the job's mode; standard Compose has no keys for them.
    pub(super) fn apply_limits(&self, mode: &mut Mode) {
        match mode {
            Mode::ReplicatedJob { max_concurrent, deadline, .. } => {
                *max_concurrent = self.max_concurrent;
                *deadline = self.deadline;
            }
            Mode::GlobalJob { deadline } => *deadline = self.deadline,
            Mode::Replicated { .. } | Mode::Global => {}
        }
    }
}

/// Reads `x-cron`, after the service's other keys.
pub(super) fn parse_cron(service: &Cursor<'_>, into: &mut Draft) {
    check_dependencies(service, into);
    let Some(from) = service.get_even_if_null("x-cron") else { return };
    let mut cron = Cron::default();
    cron.spec.schedule = parse_schedule(&from);
    if from.is_map() {
        parse_object(&from, &[CRON_KEYS], &mut cron);
        if from.get("schedule").is_none() {
            from.reject("`schedule` is missing; set it to an expression such as \"30 2 * * *\"");
        }
    }
    into.mode = match into.mode {
        ServiceKind::Replicated | ServiceKind::ReplicatedJob => ServiceKind::ReplicatedJob,
        ServiceKind::Global | ServiceKind::GlobalJob => ServiceKind::GlobalJob,
    };
    if let Some(at) = from.get("max_concurrent").filter(|_| into.mode == ServiceKind::GlobalJob) {
        at.reject("a global job runs on all nodes at once; remove this key");
    }
    if into.replicas.or(into.scale) == Some(0) {
        from.reject("with 0 replicas, a run would do nothing; remove the replica count");
    }
    for at in
        ["ports", "x-http"].iter().filter_map(|key| service.get(key)).filter(|at| !at.is_empty_or_false())
    {
        at.reject("a cron job cannot accept connections; remove this key, or `x-cron`");
    }
    for at in ["update_config", "rollback_config"].iter().filter_map(|key| service.get("deploy")?.get(key)) {
        at.warn("has no effect on a cron job: a change applies from the next run on");
    }
    // Default to no restarts, because a cron run that is retried forever would block later runs.
    into.legacy_restart
        .get_or_insert(RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() });
    into.cron = Some(cron);
}

fn parse_overlap(from: &Cursor<'_>, into: &mut Cron) {
    let variants = [Overlap::Skip, Overlap::Replace, Overlap::Allow, Overlap::Queue];
    into.spec.overlap = from.parse_one_of(&variants.map(|it| (it.word(), it))).unwrap_or(into.spec.overlap);
}

fn check_dependencies(service: &Cursor<'_>, draft: &Draft) {
    for key in draft.depends_on.keys().filter(|key| draft.objects.cron_jobs.contains(*key)) {
        let at = service.get("depends_on").unwrap_or_else(|| service.clone());
        at.reject(format!(
            "cannot wait for `{}`, which runs only on its `x-cron` schedule; remove the dependency",
            sanitize_for_display(key)
        ));
    }
}
