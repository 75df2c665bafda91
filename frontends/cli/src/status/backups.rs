//! The part of `rswarm status` about the age of backups.

use crate::backup::text::{last_backup, state};
use crate::output::{Struct, Value};
use crate::{Client, pb};
use rswarm_client::BackupPolicies;
use rswarm_control::model::BackupPolicy;
use std::time::Duration;

/// The timeout for fetching backup policies, after which the status is printed without them.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of volumes listed by name. It applies separately to volumes with and without a backup policy.
const NAMES_MAX: usize = 5;

/// Fetches the backup policies from this manager; `None` on a worker, with an older daemon, or if the request fails.
pub(super) async fn fetch(client: &mut Client, status: &pb::StatusResponse) -> Option<BackupPolicies> {
    if status.state() != pb::status_response::State::Active || status.role() != pb::Role::Manager {
        return None;
    }
    tokio::time::timeout(TIMEOUT, client.backup_policies()).await.ok()?.ok()
}

/// Formats the backup rows of the status table, oldest backup first. Empty if there are no volumes and no backup
/// policies.
pub(super) fn format_rows(backups: &BackupPolicies, now_ms: u64) -> String {
    let BackupPolicies { policies, unprotected } = backups;
    if policies.is_empty() && unprotected.is_empty() {
        return String::new();
    }
    let age = |policy: &BackupPolicy| match state(policy) {
        "ok" | "new" => last_backup(policy, now_ms),
        "failed" => format!("{} (the last attempt failed)", last_backup(policy, now_ms)),
        state => format!("{} ({state})", last_backup(policy, now_ms)),
    };
    let (cluster, mut volumes): (Vec<_>, Vec<_>) = policies.iter().partition(|it| it.volume.is_empty());
    let cluster = cluster.first().map_or_else(|| "never (no policy)".into(), |policy| age(policy));
    let mut text = format!("Backups\tcluster: {cluster}\n");
    volumes.sort_by_key(|policy| policy.newest_backup());
    for policy in volumes.iter().take(NAMES_MAX) {
        text += &format!("\tvolume {}: {}\n", policy.volume, age(policy));
    }
    if let omitted @ 1.. = volumes.len().saturating_sub(NAMES_MAX) {
        text += &format!("\tand {omitted} more, none older; see `rswarm volume backup ls`\n");
    }
    let names = match unprotected.len() {
        0 => return text,
        1 => format!("volume {}", unprotected[0]),
        2..=NAMES_MAX => format!("volumes {}", unprotected.join(", ")),
        count => format!("{count} volumes"),
    };
    text + &format!("\t{names}: never (no policy)\n")
}

pub(super) fn backups_view(backups: &BackupPolicies) -> Struct {
    let view = |policy: Option<&BackupPolicy>| {
        let last = policy.and_then(BackupPolicy::newest_backup);
        Struct::new("backup")
            .with("State", policy.map_or("unprotected", state))
            .with("LastBackup", last.map(|last| Value::time_ms(last.0)))
    };
    let (cluster, volumes): (Vec<_>, Vec<_>) = backups.policies.iter().partition(|it| it.volume.is_empty());
    let volumes = volumes.into_iter().map(|policy| view(Some(policy)).with("Name", &policy.volume));
    let unprotected = backups.unprotected.iter().map(|name| view(None).with("Name", name));
    Struct::new("backups")
        .with("Cluster", view(cluster.first().copied()))
        .with("Volumes", Vec::from_iter(volumes.chain(unprotected)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{BackupResult, BackupSpec, StoredSnapshot};
    use rswarm_control::time::WallTime;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn the_oldest_backups_are_named_and_the_others_counted() {
        let policy = |hour: u64| BackupPolicy {
            volume: format!("v{hour}"),
            spec: BackupSpec { destinations: vec!["node:n2".into()], ..Default::default() },
            last_stored: (hour > 0).then(|| BackupResult {
                started_at: WallTime(hour * HOUR_MS),
                stored: vec![StoredSnapshot { destination: "node:n2".into(), ..Default::default() }],
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut backups = BackupPolicies {
            policies: (0..7).rev().map(policy).collect(),
            unprotected: vec!["a".into(), "b".into()],
        };
        backups.policies[5].last = Some(BackupResult { error: "full".into(), ..Default::default() });
        backups.policies[4].suspended = "restored".into();
        expect_test::expect![[r"
            Backups   cluster: never (no policy)
                      volume v0: none recorded
                      volume v1: 9 hours ago (the last attempt failed)
                      volume v2: 8 hours ago (suspended)
                      volume v3: 7 hours ago
                      volume v4: 6 hours ago
                      and 2 more, none older; see `rswarm volume backup ls`
                      volumes a, b: never (no policy)
        "]]
        .assert_eq(&crate::output::table::align_columns(&format_rows(&backups, 10 * HOUR_MS)));
        assert_eq!(format_rows(&BackupPolicies::default(), 0), "");
    }
}
