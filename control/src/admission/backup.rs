//! Requests about backup policies and their runs. The empty volume name stands for the cluster.

use super::{AdmissionResult, Rejection, RequestResult};
use crate::model::{
    BackupPolicy, BackupResult, BackupSpec, BackupVerification, Consistency, Declaration, QualifiedName,
    Retention, Schedule, Slot, is_volume_name,
};
use crate::reconcile::backups::{
    self, Credentials, Destination, ParseError, replicas, repositories, runs, source,
};
use crate::rules::lookup::name_hint;
use crate::rules::template::Placeholders;
use crate::rules::volume_use::VolumeIndex;
use crate::state::State;
use crate::time::WallTime;
use crate::util::spelling::sanitize_for_display;
use crate::{level, rules::support, schedule};
use std::time::Duration;

/// Maximum number of destinations of a policy.
const DESTINATIONS_MAX: usize = 8;
/// Maximum combined size of a backup policy's `before` and `after` hooks. Each run rewrites them to the Raft log.
const HOOK_BYTES_MAX: usize = 16 << 10;
/// Upper bound for a backup policy's freeze limit and for its hook timeout.
const TIME_LIMIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// An operation on a backup policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupAction {
    /// Create the policy, or replace its settings.
    Set(Box<BackupSpec>),
    /// Remove the policy, which cancels its run and keeps its snapshots.
    Remove,
    /// Pause scheduled backups.
    Suspend,
    /// Resume scheduled backups at the next scheduled time.
    Resume,
    /// Start a backup now. [`Rejection::Conflict`] means that another operation has to finish first.
    Run,
    /// Cancel the running backup and record it as failed.
    Cancel,
    /// Stop the tasks that write to the volume, or let them start again. Ignored if the backup run has finished.
    StopWriters {
        /// The run's ID.
        run: u64,
        /// `true` stops the tasks, and `false` lets them start again.
        stop: bool,
    },
    /// Record the result of a backup run. Ignored if that run has already finished.
    Finish(BackupResult),
    /// Record the result of a verification. Ignored if there is no policy.
    RecordVerification(BackupVerification),
    /// Record that a download from this destination found missing or corrupt data. Ignored if there is no policy.
    RecordDamage(String),
    /// Record that this destination has no snapshots any more. Ignored if there is no policy.
    RecordLoss(String),
    /// Record what a check has found, unless that is outdated.
    RecordCheck(Box<backups::checks::Finding>),
}

pub(super) fn apply_action(
    state: &State,
    volume: &str,
    action: &BackupAction,
    now: WallTime,
) -> AdmissionResult {
    use BackupAction::*;
    let volume = QualifiedName::normalize(volume);
    support::require_feature_level(state, level::VOLUME_OBJECTS, "backup policies")?;
    if volume.contains("{{") {
        return Err(Rejection::Invalid(format!(
            "`{}` stands for the volumes of all replicas; name one of them, or use x-backup in a stack",
            sanitize_for_display(volume)
        )));
    }
    let mut policy = match (action, find(state, volume)) {
        (Set(spec), _) => policy_with_spec(state, volume, spec, None, now)?,
        (
            StopWriters { .. }
            | Finish(_)
            | RecordVerification(_)
            | RecordDamage(_)
            | RecordLoss(_)
            | RecordCheck(_),
            Err(_),
        ) => {
            return Ok((Vec::new(), RequestResult::Done));
        }
        (_, found) => found?,
    };
    let subject = policy.describe();
    let running = policy.run.as_ref().map(|run| run.id);
    match action {
        Remove if !policy.template.is_empty() && VolumeIndex::new(state).users(volume).next().is_some() => {
            return Err(Rejection::FailedPrecondition(format!(
                "x-backup gives each volume {} a policy\nhelp: remove it from the stack, or run `{}`",
                policy.template,
                policy.command("suspend")
            )));
        }
        Remove => return remove(state, volume),
        Suspend if policy.suspended.is_empty() => {
            (policy.suspended, policy.next) = ("by request".into(), None)
        }
        Resume => policy.suspended.clear(),
        Run if running.is_some() => {
            return Err(Rejection::Conflict(format!(
                "a backup of {subject} is already running; `{}` stops it",
                policy.command("cancel")
            )));
        }
        Run if policy.suspended == BackupPolicy::SUSPENDED_BY_RESTORE => {
            return Err(Rejection::FailedPrecondition(
                "backups are suspended because the cluster was restored\nhelp: unless this is a rehearsal, run \
                 `rswarm backup resume --all`"
                    .into(),
            ));
        }
        Run => {
            let index = VolumeIndex::new(state);
            let run = runs::new_run(state, &index, &policy, now).map_err(|error| match error {
                source::StartError::Busy(why) => Rejection::Conflict(why),
                source::StartError::Failed(why) => Rejection::FailedPrecondition(why),
            })?;
            if let Some(job) = runs::possible_client(state, &index, &policy) {
                return Err(Rejection::Conflict(format!(
                    "a run of {job} may be using a service that the backup stops"
                )));
            }
            policy.run = Some(run);
        }
        Cancel if running.is_none() => {
            return Err(Rejection::FailedPrecondition(format!("no backup of {subject} is running")));
        }
        Cancel => {
            runs::finish(&mut policy, BackupResult::failed("it was canceled"), now);
            // Reschedule from now. Otherwise a scheduled time that passed during the canceled run would start a new
            // backup immediately.
            policy.next = runs::next_time(&policy, now);
        }
        // Do not stop writers while the backup waits for a job. The node retries until the job's run has finished.
        StopWriters { stop: true, .. }
            if runs::awaited_run(state, &VolumeIndex::new(state), &policy, now).is_some() => {}
        StopWriters { run, stop } => {
            if let Some(run) = policy.run.as_mut().filter(|it| it.id == *run) {
                run.stops_writers = *stop;
            }
        }
        Finish(result) if running == Some(result.run) => runs::finish(&mut policy, result.clone(), now),
        RecordVerification(result) => {
            let error = runs::sanitize_error(&result.error);
            repositories::record_verification(&mut policy, BackupVerification { error, ..result.clone() });
        }
        RecordDamage(destination) => repositories::record_damage(&mut policy, destination, now),
        RecordLoss(destination) => repositories::record_loss(&mut policy, destination),
        RecordCheck(finding) => backups::checks::record(state, &mut policy, finding),
        Set(_) | Suspend | Finish(_) => {}
    }
    runs::update_schedule(&mut policy, now);
    store(state, policy)
}

/// Creates or updates a backup policy, leaving it to the control loop to schedule the next run. A volume that a stack
/// declares need not exist yet.
pub(super) fn set(
    state: &State,
    volume: &str,
    spec: &BackupSpec,
    declaration: Option<&Declaration>,
) -> AdmissionResult {
    support::require_feature_level(state, level::VOLUME_OBJECTS, "backup policies")?;
    let mut policy = policy_with_spec(state, volume, spec, declaration, WallTime(state.cluster_time().0))?;
    if policy.is_template() {
        // The same request may remove the secret that the replicas' policies have used so far.
        let followers = replicas::apply_template(state, &VolumeIndex::new(state), &policy);
        let (mut changes, result) = store(state, policy)?;
        changes.extend(followers);
        return Ok((changes, result));
    }
    // The original cluster may have deployed the same stack after its backup.
    if state.holds(crate::model::Activity::Backups) && state.backup_policy(volume).is_none() {
        policy.suspended = BackupPolicy::SUSPENDED_BY_RESTORE.into();
    }
    store(state, policy)
}

pub(super) fn remove(state: &State, volume: &str) -> AdmissionResult {
    let policy = find(state, volume)?;
    let policies: Vec<_> = [&policy].into_iter().chain(replicas::followers(state, volume)).collect();
    policies.iter().try_for_each(|policy| check_holds_no_service(state, policy))?;
    Ok((policies.into_iter().map(BackupPolicy::removal_change).collect(), RequestResult::Done))
}

/// In a restored cluster, only its policy keeps a volume that is newer than the backup from starting empty.
fn check_holds_no_service(state: &State, policy: &BackupPolicy) -> Result<(), Rejection> {
    let name = &policy.volume;
    if policy.suspended != BackupPolicy::SUSPENDED_BY_RESTORE || !state.is_new_volume(name) {
        return Ok(());
    }
    let index = VolumeIndex::new(state);
    let Some(service) = index.services(name).pop_first() else { return Ok(()) };
    Err(Rejection::FailedPrecondition(format!(
        "{service} waits for the data of volume {name}, and would start without it if the backup policy were removed\n\
         help: `rswarm volume restore {name} latest` restores it, and `rswarm volume backup resume {name}` starts it empty"
    )))
}

fn store(state: &State, policy: BackupPolicy) -> AdmissionResult {
    let has_changed = state.backup_policy(&policy.volume).is_none_or(|existing| **existing != policy);
    Ok((has_changed.then(|| policy.into_change()).into_iter().collect(), RequestResult::Done))
}

fn find(state: &State, volume: &str) -> Result<BackupPolicy, Rejection> {
    state.backup_policy(volume).map(|policy| BackupPolicy::clone(policy)).ok_or_else(|| {
        let names = state
            .backup_policies()
            .filter(|policy| !policy.is_template())
            .map(|policy| policy.volume.as_str());
        let hint = name_hint(volume, names.filter(|name| !name.is_empty() && !volume.is_empty()));
        let missing = BackupPolicy { volume: sanitize_for_display(volume), ..BackupPolicy::default() };
        let subject = missing.describe();
        let set = missing.command("set");
        Rejection::NotFound(format!(
            "{subject} has no backup policy{hint}\nhelp: create one with `{set} --to DESTINATION`"
        ))
    })
}

/// Validates `spec` and returns the volume's new or updated backup policy.
fn policy_with_spec(
    state: &State,
    volume: &str,
    spec: &BackupSpec,
    declaration: Option<&Declaration>,
    now: WallTime,
) -> Result<BackupPolicy, Rejection> {
    let spec = &super::references::qualify_backup(volume, spec)?;
    let mut existing = find(state, volume).unwrap_or_default();
    if let (Some(new), Some(old)) = (declaration, &existing.declaration)
        && new.owner != old.owner
    {
        return Err(Rejection::AlreadyExists(format!(
            "the backup policy of volume {volume} belongs to stack {}; remove x-backup from one of the stacks",
            old.owner
        )));
    }
    check_options(volume.is_empty(), spec).map_err(|reason| Rejection::Invalid(reason.into()))?;
    if !spec.schedule.expressions.is_empty() || !spec.schedule.timezone.is_empty() {
        // Retention uses the time zone even without a schedule, so validate the zone with a placeholder expression.
        let daily = Schedule { expressions: vec!["0 12 * * *".into()], ..spec.schedule.clone() };
        let checked = if spec.schedule.expressions.is_empty() { &daily } else { &spec.schedule };
        schedule::validate(checked, now).map_err(|error| Rejection::Invalid(error.to_string()))?;
    }
    if volume.contains("{{") {
        check_template(state, volume, spec)?;
    } else if !volume.is_empty() || declaration.is_some() {
        check_volume(state, volume, spec, declaration.is_some())?;
    }
    check_destinations(state, volume, spec, &existing.spec)?;
    existing.set_spec(spec.clone());
    Ok(BackupPolicy {
        volume: volume.to_owned(),
        template: String::new(),
        declaration: declaration.or(existing.declaration.as_ref()).cloned(),
        ..existing
    })
}

fn check_options(is_cluster: bool, spec: &BackupSpec) -> Result<(), &'static str> {
    let arguments = || spec.before.iter().chain(&spec.after);
    let has_volume_options = spec.has_hooks()
        || spec.consistency != Consistency::default()
        || !(spec.freeze_max.is_zero() && spec.hook_timeout.is_zero() && spec.service.is_empty());
    let rules = [
        (
            is_cluster && has_volume_options,
            "consistency, hooks and a service apply only to backups of volumes",
        ),
        (!is_cluster && spec.images, "only backups of the cluster can include images"),
        (
            spec.consistency == Consistency::Hook && spec.before.is_empty(),
            "consistency `hook` needs a `before` hook that makes the files consistent, such as a database dump",
        ),
        (
            spec.consistency != Consistency::Freeze && !spec.freeze_max.is_zero(),
            "a freeze limit applies only to consistency `freeze`; remove it, or set it to 0",
        ),
        (
            spec.freeze_max.max(spec.hook_timeout) > TIME_LIMIT_MAX,
            "the freeze limit and the hook timeout must be at most 24h",
        ),
        (
            [&spec.before, &spec.after].iter().any(|hook| hook.first().is_some_and(String::is_empty))
                || arguments().any(|argument| argument.contains('\0')),
            "a hook must name a command, and cannot contain NUL characters",
        ),
        (
            arguments().map(|argument| argument.len() + 1).sum::<usize>() > HOOK_BYTES_MAX,
            "the hooks are longer than 16 KiB; put them into a script in the container",
        ),
        (
            spec.retention == Some(Retention::default()),
            "the retention policy keeps no snapshots; set at least one count",
        ),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Err(why))
}

fn check_volume(state: &State, name: &str, spec: &BackupSpec, is_declared: bool) -> Result<(), Rejection> {
    let local = QualifiedName::parse(name).local;
    if local.starts_with('.') {
        return Err(Rejection::Invalid(format!(
            "`{}` is a path; name the volume of that relative mount, such as STACK_path.data\nhelp: `rswarm volume \
             backup ls` lists the volumes",
            sanitize_for_display(name)
        )));
    }
    if !is_volume_name(name) {
        let reason = if local.contains('/') { "is a host path" } else { "is not a volume name" };
        let name = sanitize_for_display(name);
        return Err(Rejection::Invalid(format!("`{name}` {reason}; only named volumes can be backed up")));
    }
    let index = VolumeIndex::new(state);
    source::check_supported(state, &index, name).map_err(Rejection::FailedPrecondition)?;
    let names = || index.used_volumes().chain(index.volumes_with_copies()).chain(state.volume_map().keys());
    if !is_declared && state.backup_policy(name).is_none() && !names().any(|other| other == name) {
        let hint = name_hint(name, names().map(String::as_str));
        return Err(Rejection::NotFound(format!(
            "no such volume: {name}{hint}\nhelp: `rswarm volume ls --cluster` lists the volumes"
        )));
    }
    let checks_hook_service = match spec.service.as_str() {
        "" => spec.has_hooks(),
        // Skip the check for a stack's hook service if it does not exist (it may be in an inactive Compose profile) or
        // its new spec is waiting for dependencies.
        service => !is_declared || state.service_by_name(service).is_some_and(|it| it.pending.is_none()),
    };
    if checks_hook_service
        && backups::hook_service(state, name, spec).map_err(Rejection::FailedPrecondition)?.is_none()
        && !is_declared
    {
        return Err(Rejection::FailedPrecondition(format!(
            "hooks run in the container of a service, and no service writes to volume {name}"
        )));
    }
    Ok(())
}

/// Checks the policy for a name such as `db-{{.Task.Slot}}`.
fn check_template(state: &State, name: &str, spec: &BackupSpec) -> Result<(), Rejection> {
    support::require_feature_level(state, level::HISTORY, "x-backup for the volumes of replicas")?;
    let example = Placeholders::for_planned_service("service", Slot::Replica(1), "node", "node").expand(name);
    if !is_volume_name(&example) {
        return Err(Rejection::Invalid(format!("`{}` is not a volume name", sanitize_for_display(name))));
    }
    let index = VolumeIndex::new(state);
    replicas::check_template(state, &index, name).map_err(Rejection::FailedPrecondition)?;
    let first = replicas::mounted_volumes(&index, name).pop_first();
    first.map_or(Ok(()), |volume| check_volume(state, volume, spec, true))
}

fn check_destinations(
    state: &State,
    volume: &str,
    spec: &BackupSpec,
    before: &BackupSpec,
) -> Result<(), Rejection> {
    if !(1..=DESTINATIONS_MAX).contains(&spec.destinations.len()) {
        return Err(Rejection::Invalid(format!(
            "a backup policy needs 1 to {DESTINATIONS_MAX} destinations, such as node:NAME or s3://BUCKET/PREFIX"
        )));
    }
    let bad_credentials = |error: ParseError| {
        Rejection::Invalid(match spec.credentials.as_str() {
            "" => format!(
                "{error}\nhelp: store a file of NAME=VALUE lines with `rswarm secret create SECRET FILE`, and name it \
                 with --credentials, or with `credentials` in x-backup"
            ),
            secret => format!("secret {secret}: {error}"),
        })
    };
    let credentials =
        Credentials::parse(backups::credentials_file(state, &spec.credentials)?).map_err(bad_credentials)?;
    let mut seen = Vec::new();
    for text in &spec.destinations {
        let destination =
            text.parse::<Destination>().map_err(|error| Rejection::Invalid(error.to_string()))?;
        if seen.contains(&destination) {
            return Err(Rejection::Invalid(format!("destination {text} is listed twice")));
        }
        // Check only newly added destination nodes, so that a node that has left the cluster fails backups but does not
        // block deployments.
        if !before.destinations.contains(text) {
            destination
                .find_node(state)
                .map_err(|error| error.with_object_prefix(&format!("destination {text}")))?;
        }
        credentials.check_for(&destination, volume).map_err(bad_credentials)?;
        seen.push(destination);
    }
    Ok(())
}
