//! Tests `x-cron`, `x-autoscale` and `x-backup`.

use crate::compose::{declared, diagnostics, with};
use rswarm_control::model::*;
use rswarm_formats::files::{Declared, Outcome};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// A project whose line 3 is the volume's `x-backup`.
fn project(backup: &str) -> String {
    format!(
        "volumes:\n  data:\n    x-backup: {backup}\n\
         services:\n  db: {{image: x, volumes: ['data:/data']}}\n  report: {{image: x, x-cron: '@daily'}}\n\
         secrets:\n  s3: {{file: key.txt}}\n  shared: {{external: true}}\n"
    )
}

fn valid(declared: Declared) -> Declared {
    assert_eq!(diagnostics(&declared, Outcome::Rejected), [""; 0]);
    declared
}

fn assert_rejected(declared: &Declared, line: usize, message: &str) {
    let errors = diagnostics(declared, Outcome::Rejected);
    let is_expected = |it: &String| it.starts_with(&format!("compose.yaml:{line}: ")) && it.contains(message);
    assert!(errors.iter().any(is_expected), "{message}: {errors:?}");
}

#[test]
fn a_schedule_makes_a_job_that_is_not_retried() {
    for form in ["30 2 * * *", "['30 2 * * *']", "{schedule: '30 2 * * *'}"] {
        let declared = valid(with(&format!("x-cron: {form}")));
        let schedule = Schedule { expressions: vec!["30 2 * * *".into()], ..Default::default() };
        assert_eq!(declared.cron_jobs["shop_web"], CronSpec { schedule, ..Default::default() });
        let job = &declared.services["shop_web"].spec;
        assert_eq!((job.mode.is_job(), job.task.restart.condition), (true, RestartCondition::None));
    }
}

#[test]
fn autoscaling_options_are_applied_or_rejected() {
    let declared = valid(with(
        "x-autoscale: {min: 0, max: 9, cpu: 60%, rps: 5, warmup: 1m, scale_down_delay: 2m, idle_timeout: 3m, \
         wake_timeout: 4m, schedule: '08:00-18:00 min=6'}",
    ));
    let policy = &declared.autoscale["shop_web"];
    assert_eq!(
        policy.to_string(),
        "0 to 9 replicas, CPU target 60%, 5 requests/s per task; 08:00-18:00 min=6"
    );
    let times = [policy.warmup, policy.scale_down_delay, policy.idle_timeout, policy.wake_timeout];
    assert_eq!(times, [1, 2, 3, 4].map(|it| it * MINUTE));
    for (value, message) in [
        ("{min: 2}", "with `max`"),
        ("{min: 3, max: 2}", "at least 3"),
        ("{max: 2, cpu: 0.7}", "percentage"),
        ("{max: 2, memory: 1}", "memory"),
        ("{max: 2}\n    x-cron: '@daily'", "only replicated"),
    ] {
        let errors = diagnostics(&with(&format!("x-autoscale: {value}")), Outcome::Rejected);
        assert!(errors.iter().any(|it| it.contains(message)), "{value}: {errors:?}");
    }
}

#[test]
fn every_cron_option_is_applied() {
    let declared = valid(with(
        "x-cron: {schedule: ['@daily', '0 9 * * *'], timezone: Asia/Tokyo, overlap: queue, catch_up: 2m, spread: 1m, \
         keep_successful: 1, keep_failed: 9, at_most_once: true, deadline: 3m, max_concurrent: 2}\n    \
         scale: 4\n    restart: on-failure:3",
    ));
    let expected = CronSpec {
        schedule: Schedule {
            expressions: vec!["@daily".into(), "0 9 * * *".into()],
            timezone: "Asia/Tokyo".into(),
        },
        overlap: Overlap::Queue,
        catch_up: MINUTE * 2,
        spread: MINUTE,
        keep_successful: 1,
        keep_failed: 9,
        at_most_once: true,
    };
    assert_eq!(declared.cron_jobs["shop_web"], expected);
    let job = &declared.services["shop_web"].spec;
    assert_eq!(job.mode, Mode::ReplicatedJob { completions: 4, max_concurrent: 2, deadline: MINUTE * 3 });
    assert_eq!(job.task.restart.max_attempts, Some(3));
}

#[test]
fn mistakes_in_a_cron_job_are_rejected_at_their_line() {
    for (text, line, message) in [
        ("x-cron:", 4, "the schedule is empty"),
        ("x-cron: '61 * * * *'", 4, "61"),
        ("x-cron: {timezone: UTC}", 4, "`schedule` is missing"),
        ("x-cron:\n      schedule: '@daily'\n      timezone: Europe/Berln", 6, "Europe/Berln"),
        ("x-cron: {schedule: '@daily', catch-up: 1h}", 4, "did you mean `catch_up`?"),
        ("x-cron: {schedule: '@daily', overlap: forbid}", 4, "expected skip or"),
        ("cron: '@daily'", 4, "did you mean `x-cron`?"),
        ("deploy: {x-cron: '@daily'}", 4, "beside `image`"),
        ("x-backup: {to: 'node:b'}", 4, "top-level `volumes:`"),
        ("volumes: [{type: volume, source: data, target: /d, x-backup: {}}]", 4, "top-level `volumes:`"),
        ("x-cron: '@daily'\n    ports: [80]", 5, "cannot accept connections"),
        ("x-cron: '@daily'\n    restart: always", 2, "from ending"),
        ("x-cron: '@daily'\n    deploy: {replicas: 0}", 4, "would do nothing"),
        ("x-cron: '@daily'\n  api: {image: x, depends_on: [web]}", 5, "cannot wait for `web`"),
    ] {
        assert_rejected(&with(text), line, message);
    }
}

#[test]
fn swarm_cronjob_labels_create_no_cron_job() {
    let labels = "deploy: {labels: [swarm.cronjob.enable=true, 'swarm.cronjob.schedule=* * * * *']}";
    assert!(valid(with(labels)).cron_jobs.is_empty());
}

#[test]
fn top_level_extensions_may_hold_anchors() {
    let notes = |text: &str| diagnostics(&valid(declared(text)), Outcome::Noted).concat();
    assert_eq!(notes(&format!("x-backup: &nightly {{to: 'node:b'}}\n{}", project("*nightly"))), "");
    assert_eq!(notes("x-cron: &base {image: x}\nservices: {a: *base}"), "");
    assert!(notes("x-cron: '@daily'\nservices: {a: {image: x}}").contains("no effect at the top level"));
}

#[test]
fn every_backup_option_is_applied() {
    let declared = valid(declared(&project(
        "{schedule: '@daily', timezone: Asia/Tokyo, to: ['node:b', 's3://bucket/x'], credentials: s3, service: db, \
         consistency: hook, max_freeze: 1m, hook_timeout: 2m, before: dump > /data/x, after: [rm, /data/x], \
         keep: {last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5, yearly: 6}}",
    )));
    let expected = BackupSpec {
        schedule: Schedule { expressions: vec!["@daily".into()], timezone: "Asia/Tokyo".into() },
        destinations: vec!["node:b".into(), "s3://bucket/x".into()],
        credentials: "shop_s3".into(),
        consistency: Consistency::Hook,
        freeze_max: MINUTE,
        before: ["/bin/sh", "-c", "dump > /data/x"].map(str::to_owned).into(),
        after: vec!["rm".into(), "/data/x".into()],
        hook_timeout: MINUTE * 2,
        service: "shop_db".into(),
        retention: Some(Retention { last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5, yearly: 6 }),
        images: false,
    };
    assert_eq!(declared.backups["shop_data"], expected);
}

#[test]
fn mistakes_in_a_backup_policy_are_rejected_at_their_line() {
    for (text, message) in [
        ("", "expected a mapping"),
        ("{schedule: '@daily'}", "`to` is missing"),
        ("{to: /mnt/backups}", "x-backup.to"),
        ("{to: 's3://bucket/x'}", "`credentials` is missing"),
        ("{to: 'node:b', credentials: shard}", "did you mean `shared`?"),
        ("{to: 'node:b', service: dv}", "did you mean `db`?"),
        ("{to: 'node:b', service: report}", "cannot run hooks"),
        ("{to: 'node:b', keep: {dayly: 1}}", "did you mean `daily`?"),
        ("{to: 'node:b', keep: {daily: 0}}", "no snapshot would be kept"),
        ("{to: 'node:b', hook_timeout: 0s}", "greater than zero"),
    ] {
        assert_rejected(&declared(&project(text)), 3, message);
    }
}

#[test]
fn a_selected_service_brings_the_policies_of_its_volumes_and_their_credentials() {
    let select = |credentials: &str, service: &str| {
        let mut part =
            valid(declared(&project(&format!("{{to: 's3://bucket/x', credentials: {credentials}}}"))));
        part.select(&[service.to_owned()].into(), true);
        [part.backups.len(), part.file_objects.len(), part.external.len(), part.cron_jobs.len()]
    };
    assert_eq!(select("s3", "shop_db"), [1, 1, 0, 0]);
    assert_eq!(select("shared", "shop_db"), [1, 0, 1, 0]);
    assert_eq!(select("s3", "shop_report"), [0, 0, 0, 1]);
}

#[test]
fn an_override_replaces_lists_and_keeps_other_options() {
    let over = "---\nvolumes: {data: {x-backup: {to: ['node:c'], before: [two]}}}\n\
                services: {report: {x-cron: {overlap: allow}}}\n---\nservices: {report: {x-cron: ['@hourly']}}";
    let merged = valid(declared(&(project("{to: ['node:b'], before: [one], after: [end]}") + over)));
    let backup = &merged.backups["shop_data"];
    let cron = &merged.cron_jobs["shop_report"];
    let lists = [&backup.destinations, &backup.before, &backup.after, &cron.schedule.expressions];
    assert_eq!(lists.map(|list| list.concat()), ["node:c", "two", "end", "@hourly"]);
    assert_eq!(cron.overlap, Overlap::Allow);
}
