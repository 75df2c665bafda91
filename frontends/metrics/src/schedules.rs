//! The metrics of cron jobs and backups. They are labeled by job or volume, never by run. A last-success timestamp is 0
//! until the first success, so that an alert on its age also fires for a job that has never succeeded.

use super::text::{Kind, Labels, TextEncoder};
use rswarm_client::BackupPolicies;
use rswarm_control::leader::cron::next_start;
use rswarm_control::model::{BackupPolicy, CronJob, CronRunState};
use rswarm_control::time::WallTime;

/// A gauge: its name, its description, and its value if it has one.
type Gauge<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

const CRON_GAUGES: [Gauge<CronJob>; 4] = [
    ("rswarm_cron_active_runs", "Runs in progress.", |job| {
        Some(job.history.iter().filter(|run| run.state == CronRunState::Running).count() as f64)
    }),
    ("rswarm_cron_suspended", "Whether the cron job is suspended.", |job| Some(job.suspended.into())),
    ("rswarm_cron_last_success_timestamp_seconds", "When a run last succeeded.", |job| {
        Some(job.last_success.map_or(0.0, seconds))
    }),
    ("rswarm_cron_next_timestamp_seconds", "When the next run starts.", |job| next_start(job).map(seconds)),
];

const BACKUP_GAUGES: [Gauge<BackupPolicy>; 7] = [
    ("rswarm_backup_last_success_timestamp_seconds", "When the last stored backup started.", |policy| {
        Some(policy.last_stored.as_ref().map_or(0.0, |last| seconds(last.started_at)))
    }),
    ("rswarm_backup_failed", "Whether the last attempt failed at any destination.", |policy| {
        Some(policy.last.as_ref().is_some_and(|last| !last.error.is_empty()).into())
    }),
    ("rswarm_backup_lost", "Whether the snapshots in a destination are gone.", |policy| {
        Some(policy.is_lost().into())
    }),
    ("rswarm_backup_suspended", "Whether the policy is suspended.", |policy| {
        Some((!policy.suspended.is_empty()).into())
    }),
    ("rswarm_backup_next_timestamp_seconds", "When the next backup starts.", |policy| {
        policy.next.map(seconds)
    }),
    ("rswarm_backup_size_bytes", "Size of the files in the last stored backup.", |policy| {
        Some(policy.last_stored.as_ref()?.stored.first()?.total_bytes as f64)
    }),
    ("rswarm_backup_sent_bytes", "Bytes that the last stored backup sent.", |policy| {
        Some(policy.last_stored.as_ref()?.stored.iter().map(|stored| stored.sent_bytes as f64).sum())
    }),
];

pub(super) fn add_cron_jobs(text: &mut TextEncoder, jobs: &[CronJob]) {
    // The label is named `cron` because Prometheus reserves `job`.
    let labels = |job: &CronJob| Labels::single("cron", &job.name);
    let results = jobs.iter().flat_map(|job| {
        [
            ("succeeded", job.succeeded),
            ("failed", job.failed),
            ("missed", job.missed),
            ("skipped", job.skipped),
        ]
        .map(|(result, count)| (labels(job).with("result", result), count as f64))
    });
    text.add(Kind::Counter, "rswarm_cron_runs_total", "Runs by result.", results);
    for (name, help, value) in CRON_GAUGES {
        text.add(Kind::Gauge, name, help, jobs.iter().filter_map(|job| Some((labels(job), value(job)?))));
    }
}

pub(super) fn add_backups(text: &mut TextEncoder, backups: &BackupPolicies) {
    let labels = |policy: &BackupPolicy| match policy.volume.as_str() {
        "" => Labels::single("kind", "cluster"),
        volume => Labels::single("kind", "volume").with("volume", volume),
    };
    for (name, help, value) in BACKUP_GAUGES {
        text.add(
            Kind::Gauge,
            name,
            help,
            backups.policies.iter().filter_map(|it| Some((labels(it), value(it)?))),
        );
    }
    let help = "Volumes that a service writes to, and that have no backup policy.";
    text.add_one(Kind::Gauge, "rswarm_backup_unprotected_volumes", help, backups.unprotected.len() as f64);
}

fn seconds(at: WallTime) -> f64 {
    at.0 as f64 / 1e3
}
