//! Problems of backups: runs that have failed or are overdue, suspended policies, and failed verifications.

use super::{Kind, ObjectType, Problem, Severity, Subject};
use crate::model::BackupPolicy;
use crate::reconcile::backups::{listed_policies, overdue_since, protection, short_id, space};
use crate::schedule::format_utc;
use crate::state::State;
use crate::time::{Timestamp, WallTime};
use std::time::Duration;

/// How long damaged backups are reported if no successful verification clears the warning. The warning has to expire,
/// because some backups cannot be verified.
const DAMAGE_REPORT_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) fn backup_problems(state: &State, now: Timestamp) -> Vec<Problem> {
    listed_policies(state)
        .iter()
        .flat_map(|policy| policy_problems(state, policy, WallTime(now.0)))
        .chain(hold_problem(state))
        .collect()
}

fn hold_problem(state: &State) -> Option<Problem> {
    let holds = state.restore_holds()?;
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Backup,
        subject: Subject::Cluster,
        since: Some(holds.since),
        message: format!(
            "until it is resumed, the restored cluster holds: {}",
            Vec::from_iter(holds.activities.clone()).join(", ")
        ),
        command: "rswarm backup resume --all".into(),
    })
}

fn policy_problems(state: &State, policy: &BackupPolicy, now: WallTime) -> Vec<Problem> {
    let description = policy.describe();
    let mut problems = Vec::new();
    let mut add = |severity, since: Option<WallTime>, message| {
        let since = since.map(|since| Timestamp(since.0));
        let command = policy.command("inspect");
        problems.push(Problem {
            severity,
            kind: Kind::Backup,
            subject: match policy.volume.as_str() {
                "" => Subject::Cluster,
                volume => Subject::Other(ObjectType::Volume, volume.into()),
            },
            since,
            message,
            command,
        });
    };
    for reason in protection::unusable_destinations(state, policy) {
        add(Severity::Degraded, None, reason);
    }
    if !policy.check_error.is_empty() {
        add(
            Severity::Degraded,
            None,
            format!("backups of {description} cannot work: {}", policy.check_error),
        );
    }
    if let Some(warning) = space::warning(state, policy) {
        add(Severity::Warning, None, warning);
    }
    if let Some(last) = policy.last.as_ref().filter(|last| !last.error.is_empty()) {
        let outcome = if last.stored.is_empty() { "failed" } else { "partly failed" };
        add(
            Severity::Warning,
            Some(last.finished_at),
            format!("the last backup of {description} {outcome}: {}", last.error),
        );
    }
    if let Some(since) = overdue_since(policy, now) {
        let mut message = match policy.newest_backup() {
            Some(newest) => {
                format!("the backup of {description} is overdue; the newest is from {}", format_utc(newest))
            }
            None => format!("the backup of {description} is overdue; none has been stored yet"),
        };
        if let Some(run) = &policy.run {
            let start = format_utc(run.started_at);
            let cancel = policy.command("cancel");
            message += &format!("; a run has been in progress since {start}, and `{cancel}` stops it");
        }
        add(Severity::Degraded, Some(since), message);
    }
    if !policy.suspended.is_empty() {
        let reason = &policy.suspended;
        let resume = policy.command("resume");
        add(
            Severity::Warning,
            None,
            format!("backups of {description} are suspended ({reason}); `{resume}` resumes them"),
        );
    }
    for it in &policy.repositories {
        if it.is_lost {
            let message = format!(
                "the backups of {description} in {} are gone; repair the destination or choose another with `{} --to`, \
                 then run `{}`",
                it.destination,
                policy.command("set"),
                policy.command("run")
            );
            add(Severity::Warning, None, message);
        } else if !it.damage.is_empty() && now < it.damaged_at.after(DAMAGE_REPORT_PERIOD) {
            let message =
                format!("the backups of {description} in {} were damaged: {}", it.destination, it.damage);
            add(Severity::Warning, Some(it.damaged_at), message);
        }
    }
    for verified in policy.failed_verifications() {
        let id = short_id(&verified.snapshot);
        let error = &verified.error;
        add(
            Severity::Warning,
            Some(verified.at),
            format!("backup {id} of {description} in {} failed verification: {error}", verified.destination),
        );
    }
    problems
}
