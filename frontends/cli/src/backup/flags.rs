//! The options of `backup set` and `volume backup set`. An absent option changes nothing.

use crate::output::units::parse_duration;
use rswarm_control::model::{BackupSpec, Consistency, Retention};
use std::time::Duration;

/// The options of every backup policy.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct PolicyOptions {
    /// Where to store backups: node:NAME[:/DIRECTORY], s3://BUCKET/PREFIX or s3:HOST/BUCKET/PREFIX (repeatable)
    #[arg(long, value_name = "DESTINATION")]
    to: Vec<String>,
    /// When to back up: a cron expression, @daily, or '@every 6h' (repeatable); empty for only on request
    #[arg(long, value_name = "EXPRESSION")]
    schedule: Vec<String>,
    /// Time zone of the schedule and the retention periods [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Secret with RESTIC_PASSWORD and the S3 keys, one NAME=VALUE per line; empty for none
    #[arg(long, value_name = "SECRET")]
    credentials: Option<String>,
    /// Keep the last N snapshots
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the last snapshot of each of N hours
    #[arg(long, value_name = "N")]
    keep_hourly: Option<u32>,
    /// Keep the last snapshot of each of N days
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the last snapshot of each of N weeks
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the last snapshot of each of N months
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
    /// Keep the last snapshot of each of N years
    #[arg(long, value_name = "N")]
    keep_yearly: Option<u32>,
    /// Return to the default retention, before any other --keep options apply
    #[arg(long)]
    keep_default: bool,
}

impl PolicyOptions {
    /// Applies these options to the `existing` backup spec, or to a default one.
    pub fn into_spec(self, existing: Option<BackupSpec>) -> BackupSpec {
        // Keep the retention rules that are in effect, even default ones, because dropping a rule deletes snapshots.
        let has_rules = existing.is_some() || self.keep_default;
        let mut spec = existing.unwrap_or_default();
        spec.retention.take_if(|_| self.keep_default);
        let base = if has_rules { spec.effective_retention() } else { Retention::default() };
        let counts = [
            self.keep_last,
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
            self.keep_yearly,
        ];
        if counts.iter().any(Option::is_some) {
            spec.retention = Some(Retention {
                last: self.keep_last.unwrap_or(base.last),
                hourly: self.keep_hourly.unwrap_or(base.hourly),
                daily: self.keep_daily.unwrap_or(base.daily),
                weekly: self.keep_weekly.unwrap_or(base.weekly),
                monthly: self.keep_monthly.unwrap_or(base.monthly),
                yearly: self.keep_yearly.unwrap_or(base.yearly),
            });
        }
        if !self.to.is_empty() {
            spec.destinations = self.to;
        }
        if !self.schedule.is_empty() {
            spec.schedule.expressions = self.schedule.into_iter().filter(|it| !it.is_empty()).collect();
        }
        spec.schedule.timezone = self.timezone.unwrap_or(spec.schedule.timezone);
        spec.credentials = self.credentials.unwrap_or(spec.credentials);
        spec
    }
}

/// How the snapshot of a volume is taken.
#[derive(Clone, Debug, clap::Args)]
pub struct SnapshotOptions {
    /// Freeze or stop the writers for the last changes, or rely on the hooks alone [default: freeze]
    #[arg(long, value_parser = crate::parser::one_of(Consistency::ALL, Consistency::word))]
    consistency: Option<Consistency>,
    /// Fail a backup rather than freeze the writers for longer; 0 for the default
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_freeze: Option<Duration>,
    /// Run this in the service before each snapshot, as a shell command or JSON array; empty for none
    #[arg(long, value_name = "COMMAND")]
    before: Option<String>,
    /// Like --before, but after each snapshot, even a failed one
    #[arg(long, value_name = "COMMAND")]
    after: Option<String>,
    /// Time limit of each hook; 0 for the default
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    hook_timeout: Option<Duration>,
    /// Service that runs the hooks and is verified; empty for the volume's only writer
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
}

impl SnapshotOptions {
    pub fn apply(self, spec: BackupSpec) -> BackupSpec {
        BackupSpec {
            consistency: self.consistency.unwrap_or(spec.consistency),
            freeze_max: self.max_freeze.unwrap_or(spec.freeze_max),
            before: self.before.map_or(spec.before, parse_hook),
            after: self.after.map_or(spec.after, parse_hook),
            hook_timeout: self.hook_timeout.unwrap_or(spec.hook_timeout),
            service: self.service.unwrap_or(spec.service),
            ..spec
        }
    }
}

fn parse_hook(text: String) -> Vec<String> {
    match serde_json::from_str(&text) {
        Ok(words) => words,
        Err(_) if text.trim().is_empty() => Vec::new(),
        Err(_) => vec!["/bin/sh".into(), "-c".into(), text],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Args)]
    struct Both {
        #[command(flatten)]
        policy: PolicyOptions,
        #[command(flatten)]
        snapshot: SnapshotOptions,
    }

    fn set(existing: Option<&BackupSpec>, options: &str) -> BackupSpec {
        let both: Both =
            crate::parser::arguments(format!("set {options}").split_whitespace()).expect(options);
        both.snapshot.apply(both.policy.into_spec(existing.cloned()))
    }

    #[test]
    fn options_stay_until_they_are_cleared() {
        let all = "--to=node:a --schedule=@daily --timezone=Asia/Tokyo --credentials=c --keep-last=1 \
                   --consistency=stop --max-freeze=1s --before=b --after=a --hook-timeout=1s --service=s";
        let none = "--schedule= --timezone= --credentials= --keep-default --consistency=freeze --max-freeze=0 \
                    --before= --after= --hook-timeout=0 --service=";
        let full = set(None, all);
        assert_eq!(set(Some(&full), ""), full);
        assert_eq!(set(Some(&full), none), set(None, "--to=node:a"));
    }

    #[test]
    fn changing_one_retention_rule_keeps_the_others() {
        let existing = set(None, "");
        let expected = Retention { last: 2, ..existing.effective_retention() };
        assert_eq!(set(Some(&existing), "--keep-last=2").retention, Some(expected));
        assert_eq!(set(None, "--keep-last=2").retention, Some(Retention { last: 2, ..Retention::default() }));
    }

    #[test]
    fn a_hook_runs_in_a_shell_unless_it_is_a_json_array() {
        assert_eq!(parse_hook("[ -f a ]".into()), ["/bin/sh", "-c", "[ -f a ]"]);
        assert_eq!(parse_hook(r#"["sync", "a b"]"#.into()), ["sync", "a b"]);
    }
}
