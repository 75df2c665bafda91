//! Renders cron jobs and backup policies. Docker has neither, so their keys only follow its style.

use super::value::{Struct, Value};
use rswarm_control::leader::cron::next_start;
use rswarm_control::model::{
    BackupPolicy, BackupResult, BackupSpec, CronJob, CronRun, Declaration, Schedule,
};
use rswarm_control::time::WallTime;

/// A cron job, as `cron inspect` shows it.
pub fn render_cron_job(cron: &CronJob) -> Value {
    let spec = with_schedule("CronSpec", &cron.spec.schedule)
        .with("Overlap", cron.spec.overlap.word())
        .with("CatchUp", cron.spec.catch_up)
        .with("Spread", cron.spec.spread)
        .with("KeepSuccessful", cron.spec.keep_successful)
        .with("KeepFailed", cron.spec.keep_failed)
        .with("AtMostOnce", cron.spec.at_most_once);
    let object = Struct::new("CronJob").with("Name", &cron.name);
    with_metadata(object, cron.version, cron.created_at, cron.declaration.as_ref())
        .with("Spec", spec)
        .with("JobTemplate", super::service::spec(&cron.job))
        .with("Suspended", cron.suspended)
        .with("Next", next_start(cron).map(time))
        .with("LastSuccess", cron.last_success.map(time))
        .with("Succeeded", cron.succeeded)
        .with("Failed", cron.failed)
        .with("Missed", cron.missed)
        .with("Skipped", cron.skipped)
        .with("History", Vec::from_iter(cron.history.iter().map(render_run)))
        .into()
}

/// A backup policy with its defaults filled in, as `backup inspect` shows it.
pub fn render_backup_policy(policy: &BackupPolicy) -> Value {
    let verification = policy.verification().map(|last| {
        Struct::new("Verification")
            .with("Snapshot", &last.snapshot)
            .with("Destination", &last.destination)
            .with("At", time(last.at))
            .with("Error", &last.error)
    });
    let object = Struct::new("BackupPolicy").with("Volume", &policy.volume);
    with_metadata(object, policy.version, policy.created_at, policy.declaration.as_ref())
        .with("Spec", render_backup_spec(&policy.spec, policy.volume.is_empty()))
        .with("Suspended", !policy.suspended.is_empty())
        .with_nonempty("SuspendedReason", &policy.suspended)
        .with("Next", policy.next.map(time))
        .with("RunningSince", policy.run.as_ref().map(|run| time(run.started_at)))
        .with("Last", policy.last.as_ref().map(render_result))
        .with("LastStored", policy.last_stored.as_ref().map(render_result))
        .with("Verification", verification)
        .into()
}

/// The name of a schedule's time zone.
pub fn timezone(schedule: &Schedule) -> &str {
    if schedule.timezone.is_empty() { "UTC" } else { &schedule.timezone }
}

fn render_run(run: &CronRun) -> Struct {
    Struct::new("Run")
        .with("Name", &run.name)
        .with_nonempty("ServiceID", run.service.map(|id| id.to_string()).unwrap_or_default())
        .with("ScheduledAt", time(run.scheduled_at))
        .with("StartedAt", run.started_at.map(time))
        .with("FinishedAt", run.finished_at.map(time))
        .with("Manual", run.manual)
        .with("State", run.state.word())
        .with("Message", &run.message)
}

fn render_backup_spec(spec: &BackupSpec, is_cluster: bool) -> Struct {
    let keep = spec.effective_retention();
    let keep = Struct::new("Retention")
        .with("Last", keep.last)
        .with("Hourly", keep.hourly)
        .with("Daily", keep.daily)
        .with("Weekly", keep.weekly)
        .with("Monthly", keep.monthly)
        .with("Yearly", keep.yearly);
    let common = with_schedule("BackupSpec", &spec.schedule)
        .with("Destinations", spec.destinations.as_slice())
        .with("Credentials", &spec.credentials)
        .with("Keep", keep);
    if is_cluster {
        return common.with("Images", spec.images);
    }
    common
        .with("Consistency", spec.consistency.word())
        .with("MaxFreeze", spec.freeze_limit())
        .with("Before", spec.before.as_slice())
        .with("After", spec.after.as_slice())
        .with("HookTimeout", spec.hook_limit())
        .with("Service", &spec.service)
}

fn render_result(result: &BackupResult) -> Struct {
    let snapshots = result.stored.iter().map(|stored| {
        Struct::new("Snapshot")
            .with("ID", &stored.id)
            .with("Destination", &stored.destination)
            .with("TotalBytes", stored.total_bytes)
            .with("SentBytes", stored.sent_bytes)
    });
    Struct::new("BackupResult")
        .with("StartedAt", time(result.started_at))
        .with("FinishedAt", time(result.finished_at))
        .with("Paused", result.paused)
        .with("Error", &result.error)
        .with("Snapshots", Vec::from_iter(snapshots))
}

fn with_metadata(object: Struct, version: u64, created_at: WallTime, set: Option<&Declaration>) -> Struct {
    object
        .with("Version", Struct::new("Version").with("Index", version))
        .with("CreatedAt", time(created_at))
        .with_nonempty("Stack", set.map_or("", |set| &set.owner))
}

fn with_schedule(kind: &'static str, schedule: &Schedule) -> Struct {
    Struct::new(kind).with("Schedule", schedule.expressions.as_slice()).with("Timezone", timezone(schedule))
}

fn time(at: WallTime) -> Value {
    Value::time_ms(at.0)
}
