//! Backup policies and their results as text.

use crate::backup_source::short_id;
use crate::output::table;
use crate::output::units::{format_age, format_duration, format_schedule, format_scheduled, size};
use rswarm_control::model::{BackupPolicy, Consistency, Retention, StoredSnapshot};

/// The name of a policy in lists.
pub fn label(volume: &str) -> &str {
    if volume.is_empty() { "cluster" } else { volume }
}

/// Names what a policy backs up, the cluster or a volume, for use in messages.
pub fn subject(volume: &str) -> String {
    if volume.is_empty() { "the cluster".into() } else { format!("volume `{volume}`") }
}

/// Formats the `rswarm` command line that applies `verb` to a backup policy, for use in hints.
pub fn command(verb: &str, volume: &str) -> String {
    if volume.is_empty() {
        format!("rswarm backup {verb}")
    } else {
        format!("rswarm volume backup {verb} {volume}")
    }
}

/// `running`, `suspended`, `lost` if the snapshots in a destination are gone, `new` until the destinations
/// have had a run, or the result of the last run or check: `ok` or `failed`.
pub fn state(policy: &BackupPolicy) -> &'static str {
    match &policy.last {
        _ if policy.run.is_some() => "running",
        _ if !policy.suspended.is_empty() => "suspended",
        _ if policy.is_lost() => "lost",
        _ if !policy.check_error.is_empty() => "failed",
        None => "new",
        Some(last) if !last.error.is_empty() => "failed",
        Some(_) if policy.newest_backup().is_none() => "new",
        Some(_) => "ok",
    }
}

/// Formats the age of the newest backup. The fallback is "none recorded", because a restored cluster has no record
/// of its latest backups.
pub fn last_backup(policy: &BackupPolicy, now_ms: u64) -> String {
    policy.newest_backup().map_or_else(|| "none recorded".into(), |newest| format_age(newest, now_ms))
}

/// The next scheduled time; may be empty.
pub fn next_backup(policy: &BackupPolicy) -> String {
    policy.next.map(|at| format_scheduled(&policy.spec.schedule, at)).unwrap_or_default()
}

/// The result and age of the last verification; may be empty.
pub fn verification(policy: &BackupPolicy, now_ms: u64) -> String {
    let Some(last) = policy.verification() else { return String::new() };
    format!("{} {}", if last.error.is_empty() { "passed" } else { "failed" }, format_age(last.at, now_ms))
}

pub fn format_stored(stored: &StoredSnapshot) -> String {
    let StoredSnapshot { destination, id, total_bytes, sent_bytes, .. } = stored;
    format!("{} in {destination}: {}, {} sent", short_id(id), size(*total_bytes), size(*sent_bytes))
}

/// The settings and the state of a policy, with defaults filled in.
pub fn describe(policy: &BackupPolicy, now_ms: u64) -> String {
    let spec = &policy.spec;
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        if !value.is_empty() {
            text += &format!("{name}:\t{}\n", value.replace('\n', "\n\t"));
        }
    };
    line("Volume", &policy.volume);
    line("Template", &policy.template);
    line("Destinations", &spec.destinations.join(", "));
    line("Credentials", &spec.credentials);
    line("Schedule", &format_schedule(&spec.schedule));
    line("Keep", &format_retention(spec.effective_retention()));
    match spec.consistency {
        _ if policy.volume.is_empty() => {
            line("Images", if spec.images { "included" } else { "not included" })
        }
        Consistency::Freeze => {
            line("Consistency", &format!("freeze, for at most {}", format_duration(spec.freeze_limit())))
        }
        other => line("Consistency", other.word()),
    }
    line("Service", &spec.service);
    for (name, hook) in [("Before", &spec.before), ("After", &spec.after)] {
        if !hook.is_empty() {
            line(name, &format!("{hook:?}, for at most {}", format_duration(spec.hook_limit())));
        }
    }
    line("State", state(policy));
    line("Suspended", &policy.suspended);
    line("Last error", policy.last.as_ref().map_or("", |last| &last.error));
    line("Last backup", &last_backup(policy, now_ms));
    for stored in policy.last_stored.iter().flat_map(|last| &last.stored) {
        line("Snapshot", &format_stored(stored));
    }
    line("Next backup", &next_backup(policy));
    line("Verification", &verification(policy, now_ms));
    line("Verify error", policy.verification().map_or("", |last| &last.error));
    for it in policy.repositories.iter().filter(|it| !it.damage.is_empty()) {
        line("Damage", &format!("{}, {}: {}", it.destination, format_age(it.damaged_at, now_ms), it.damage));
    }
    table::align_columns(&text)
}

fn format_retention(Retention { last, hourly, daily, weekly, monthly, yearly }: Retention) -> String {
    let rules = [
        (last, "latest"),
        (hourly, "hourly"),
        (daily, "daily"),
        (weekly, "weekly"),
        (monthly, "monthly"),
        (yearly, "yearly"),
    ];
    let rules =
        rules.iter().filter(|(count, _)| *count > 0).map(|(count, period)| format!("{count} {period}"));
    Vec::from_iter(rules).join(", ")
}
