//! Requests about cron jobs.

use super::validate::{self, invalid};
use super::{
    AdmissionResult, Rejection, RequestResult, dependencies, names, out_of_sequence, require_feature_level,
    service,
};
use crate::model::{
    CronJob, CronRun, CronRunState, CronSpec, Declaration, EndpointMode, Mode, Mount, Overlap, QualifiedName,
    RestartCondition, ServiceSpec, local_name,
};
use crate::rules::lookup::find_cron_job;
use crate::state::{Change, State};
use crate::time::WallTime;
use crate::{level, schedule};
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of a cron job's name. It leaves room for the date, time and letter suffix in each run's service name.
const NAME_CHARS_MAX: usize = 48;
const SERVICE_NAME_CHARS_MAX: usize = 63;
const RETAINED_RUNS_MAX: u32 = 100;
/// Maximum number of concurrent runs of a cron job with `--overlap allow`.
const ACTIVE_RUNS_MAX: usize = 100;
const SPREAD_MAX: Duration = Duration::from_secs(24 * 3600);

/// An operation on a cron job.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum CronAction {
    /// Create the cron job, with `job` as the template for its runs.
    Create { spec: CronSpec, job: Box<ServiceSpec>, networks: Vec<String> },
    /// Update the cron job. Runs that have already started are not affected.
    Update { version: Option<u64>, spec: CronSpec, job: Box<ServiceSpec>, networks: Vec<String> },
    /// Stop starting scheduled runs.
    Suspend,
    /// Resume scheduled runs, starting from the current time.
    Resume,
    /// Start a run now.
    Run,
    /// Remove the cron job and its runs.
    Remove,
}

/// Turns a spec into a job, and replaces the restart condition `any` with `none`.
pub fn apply_cron_defaults(spec: &mut ServiceSpec) {
    let deadline = Duration::ZERO;
    match spec.mode {
        Mode::Replicated { replicas } => {
            spec.mode = Mode::ReplicatedJob { completions: replicas, max_concurrent: 0, deadline }
        }
        Mode::Global => spec.mode = Mode::GlobalJob { deadline },
        Mode::ReplicatedJob { .. } | Mode::GlobalJob { .. } => {}
    }
    if spec.task.restart.condition == RestartCondition::Any {
        Arc::make_mut(&mut spec.task).restart.condition = RestartCondition::None;
    }
}

pub(super) fn apply_action(state: &State, name: &str, action: &CronAction, now: WallTime) -> AdmissionResult {
    let name = QualifiedName::normalize(name);
    let existing = find_cron_job(state, name);
    // Compute the next run time here. The control loop would do so too, but only after the client has received its
    // response.
    let schedule_from_now = |job: CronJob| {
        let anchor = job.interval_start(now);
        let next = schedule::next_after(&job.spec.schedule, anchor, now);
        CronJob { next: None, ..job }.advance(anchor, next, 0)
    };
    let changes = match action {
        CronAction::Create { job, .. } | CronAction::Update { job, .. }
            if QualifiedName::normalize(&job.name) != name =>
        {
            return invalid("a cron job and the template of its runs must have the same name");
        }
        CronAction::Create { .. } if existing.is_ok() => return Err(name_taken(name)),
        CronAction::Create { spec, job, networks } => {
            let (mut changes, _) = put(state, spec, job, networks, None)?;
            super::workloads::check_name_is_free(state, name)?;
            changes.push(schedule_from_now(CronJob::new(
                spec.clone(),
                ServiceSpec { name: name.to_owned(), ..ServiceSpec::clone(job) },
            )));
            changes
        }
        CronAction::Update { version, spec, job, networks } => {
            let old = existing?;
            if version.is_some_and(|version| version != old.version) {
                return Err(out_of_sequence("cron job", name));
            }
            let (mut changes, _) = put(state, spec, job, networks, old.declaration.clone())?;
            if spec.schedule != old.spec.schedule && !old.suspended {
                changes.push(schedule_from_now(CronJob { spec: spec.clone(), ..CronJob::clone(&old) }));
            }
            changes
        }
        CronAction::Suspend | CronAction::Resume => {
            let job = existing?;
            let suspended = *action == CronAction::Suspend;
            let change = Change::SuspendCronJob { name: name.to_owned(), suspended };
            match (job.suspended, suspended) {
                (false, true) => vec![change],
                (true, true) if job.stopped => vec![change],
                (true, false) => vec![change, schedule_from_now(CronJob::clone(&job))],
                _ => Vec::new(),
            }
        }
        CronAction::Run => queue_run(state, &*existing?, now, true, now).map_err(|why| {
            Rejection::FailedPrecondition(format!(
                "{why}\nhelp: wait for the active run, stop it with `rswarm service rm`, or change --overlap"
            ))
        })?,
        CronAction::Remove => return remove(state, name),
    };
    Ok((changes, RequestResult::Done))
}

/// Creates or updates the cron job named `job.name`. If the schedule is new, the control loop computes the next run
/// time.
pub(super) fn put(
    state: &State,
    spec: &CronSpec,
    job: &ServiceSpec,
    networks: &[String],
    declaration: Option<Declaration>,
) -> AdmissionResult {
    require_feature_level(state, level::CRON_JOBS, "cron jobs")?;
    let mut job = ServiceSpec { name: QualifiedName::normalize(&job.name).to_owned(), ..job.clone() };
    if !job.mode.is_job() {
        apply_cron_defaults(&mut job);
    }
    check_template(&job)?;
    check_spec(spec, declaration.as_ref(), WallTime(state.cluster_time().0))?;
    if state.service_by_name(&job.name).is_some() {
        return Err(Rejection::AlreadyExists(format!("a service named {} already exists", job.name)));
    }
    job.endpoint.mode = EndpointMode::Dnsrr;
    let old = state.cron_job(&job.name);
    let before = old.map(|old| &old.job);
    let job = service::complete_spec(state, &job, networks, before)?;
    names::check_dns_names(state, &job, before)?;
    dependencies::check_added(state, &job, before)?;
    if old.is_some_and(|old| (&old.spec, &old.job, &old.declaration) == (spec, &job, &declaration)) {
        return Ok((Vec::new(), RequestResult::Done));
    }
    let version = old.map_or(0, |old| old.version);
    let spec = Box::new(spec.clone());
    Ok((vec![Change::PutCronJob { version, spec, job: Box::new(job), declaration }], RequestResult::Done))
}

pub(super) fn remove(state: &State, name: &str) -> AdmissionResult {
    let name = find_cron_job(state, name)?.name.clone();
    Ok((vec![Change::RemoveCronJob { name }], RequestResult::Done))
}

/// Applies the overlap policy, and queues a run for the control loop to start.
///
/// # Errors
/// The reason why the policy forbids another run.
pub(crate) fn queue_run(
    state: &State,
    job: &CronJob,
    at: WallTime,
    manual: bool,
    now: WallTime,
) -> Result<Vec<Change>, String> {
    let active: Vec<&CronRun> = job.active_runs().collect();
    match (job.spec.overlap, active.last()) {
        (Overlap::Skip, Some(run)) => return Err(format!("run {} is still active", run.name)),
        (Overlap::Queue, Some(run)) if run.state == CronRunState::Queued => {
            return Err(format!("run {} is already queued", run.name));
        }
        (Overlap::Allow, _) if active.len() >= ACTIVE_RUNS_MAX => {
            return Err(format!("{ACTIVE_RUNS_MAX} runs are still active"));
        }
        _ => {}
    }
    // Shift a manual run's timestamp to an unused second, because `RSWARM_RUN` has one-second resolution and must be
    // unique per run.
    let mut at = at;
    while manual
        && job.history.iter().map(|run| run.scheduled_at).chain(job.next).any(|it| it.0 / 1000 == at.0 / 1000)
    {
        at = at.after(Duration::from_secs(1));
    }
    let name = run_name(state, job, at, manual)
        .ok_or("cannot name the run: all names for this timestamp are taken")?;
    let replaced = active.iter().filter(|_| job.spec.overlap == Overlap::Replace);
    let mut changes: Vec<Change> = replaced
        .flat_map(|run| job.end_run(state, run, (CronRunState::Replaced, format!("replaced by {name}")), now))
        .collect();
    changes.push(job.record(None, CronRun { name, manual, ..CronRun::new(at, CronRunState::Queued) }));
    Ok(changes)
}

/// Checks that no other service has taken the names of a queued run.
pub(crate) fn check_run(state: &State, job: &CronJob, run: &CronRun) -> Result<(), Rejection> {
    if is_name_taken(state, &run.name) {
        return Err(Rejection::AlreadyExists(format!(
            "the name {} is taken by another service or cron job",
            run.name
        )));
    }
    names::check_dns_names(state, &job.run_spec(run), None)
}

pub(super) fn name_taken(name: &str) -> Rejection {
    Rejection::AlreadyExists(format!("a cron job named {name} already exists"))
}

/// Generates a unique run name such as `backup-20261223-0230`. Adds seconds if they are needed and fit, and a letter on
/// collision.
fn run_name(state: &State, job: &CronJob, at: WallTime, manual: bool) -> Option<String> {
    let schedule = &job.spec.schedule;
    let format_name = |format| format!("{}-{}", job.name, schedule::format_in_zone(schedule, at, format));
    let needs_seconds = manual
        || !at.0.is_multiple_of(60_000)
        || schedule::next_after(schedule, job.created_at, at)
            .is_some_and(|next| !next.0.is_multiple_of(60_000));
    let precise = Some(format_name("%Y%m%d-%H%M%S"))
        .filter(|name| needs_seconds && local_name(name).len() < SERVICE_NAME_CHARS_MAX);
    let base = precise.unwrap_or_else(|| format_name("%Y%m%d-%H%M"));
    let mut candidates =
        std::iter::once(base.clone()).chain(('b'..='z').map(|letter| format!("{base}{letter}")));
    candidates.find(|name| !is_name_taken(state, name) && job.history.iter().all(|run| run.name != *name))
}

/// Whether `name` has the form of a run of the cron job `job`. The log of a removed run records only its name.
pub fn is_run_name(job: &str, name: &str) -> bool {
    let suffix = name.strip_prefix(job).and_then(|rest| rest.strip_prefix('-'));
    let Some((date, time)) = suffix.and_then(|suffix| suffix.split_once('-')) else { return false };
    let time = time.strip_suffix(|letter: char| letter.is_ascii_lowercase()).unwrap_or(time);
    let mut digits = date.bytes().chain(time.bytes());
    date.len() == 8 && [4, 6].contains(&time.len()) && digits.all(|byte| byte.is_ascii_digit())
}

fn is_name_taken(state: &State, name: &str) -> bool {
    state.service_by_name(name).is_some() || state.cron_job(name).is_some()
}

fn check_spec(spec: &CronSpec, declaration: Option<&Declaration>, now: WallTime) -> Result<(), Rejection> {
    if spec.schedule.expressions.is_empty() {
        return invalid("a cron job needs a schedule, such as `30 2 * * *`");
    }
    let is_kubernetes = declaration.is_some_and(|declaration| declaration.source_kind().is_kubernetes());
    match schedule::validate(&spec.schedule, now) {
        Ok(()) => {}
        // Charts ship such CronJobs as templates for manual runs.
        Err(schedule::ScheduleError::NeverMatches(_)) if is_kubernetes => {}
        Err(error) => return invalid(error.to_string()),
    }
    for (option, count) in [("keep-successful", spec.keep_successful), ("keep-failed", spec.keep_failed)] {
        if count > RETAINED_RUNS_MAX {
            return invalid(format!("{option}: {count} exceeds the maximum of {RETAINED_RUNS_MAX}"));
        }
    }
    if spec.spread > SPREAD_MAX {
        return invalid("spread: must be at most 24h");
    }
    Ok(())
}

/// Rejects the settings that cannot work when each run is a service of its own.
fn check_template(job: &ServiceSpec) -> Result<(), Rejection> {
    validate::name("cron job", local_name(&job.name))?;
    if local_name(&job.name).len() > NAME_CHARS_MAX {
        return invalid(format!(
            "cron job name `{}` is too long: use at most {NAME_CHARS_MAX} characters, because its runs add the date and time",
            job.name
        ));
    }
    if job.mode.replicas() == Some(0) {
        return invalid("replicas: a run needs at least one task; `rswarm cron suspend` pauses a cron job");
    }
    let differs_per_run = |mount: &Mount| match mount {
        Mount::Volume { source, .. } | Mount::Bind { source, .. } => {
            source.contains("{{") && source.contains(".Service.")
        }
        Mount::Tmpfs { .. } => false,
    };
    if job.task.mounts().any(differs_per_run) {
        return invalid(
            "mount: a source with a `.Service` placeholder would differ for each run; use a fixed name",
        );
    }
    let exclusive = [
        ("published ports", !job.endpoint.ports.is_empty()),
        ("named endpoints", !job.endpoint.named.is_empty()),
        ("HTTP routes", !job.endpoint.http.is_empty()),
        ("static addresses", !job.task.addresses.is_empty()),
    ];
    match exclusive.iter().find(|(_, is_set)| *is_set) {
        Some((what, _)) => {
            invalid(format!("a cron job cannot have {what}, because its runs cannot share them; remove them"))
        }
        None => Ok(()),
    }
}
