//! What one-off commands have done to the volumes of relative mounts.

use crate::{Client, Warning, pb};
use pb::compare_response::{Activity, Paths};
use rswarm_control::model::{Mount, TaskSpec, Upload};
use rswarm_control::rules::uploads::spec_uploads;
use rswarm_formats::files::Declared;
use rswarm_system::paths::PathSample;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A node that is slow to answer must not hold up a command.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Allows for the time that a request takes to reach the node.
const TRANSIT_TIME: Duration = Duration::from_millis(50);

/// Names the files that a task's relative mounts have gained since `start`, which Compose would have put on this machine.
pub async fn new_file_warnings(client: &mut Client, task: &TaskSpec, start: Instant) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for mount in task.mounts() {
        if let Mount::Volume { source, target, read_only: false, .. } = mount
            && Upload::is_volume(source)
            && let Some(Paths { paths, count }) =
                fetch(client, source, start.elapsed() + TRANSIT_TIME).await.new_files
        {
            warnings.push(Warning::FilesStayInVolume {
                volume: source.clone(),
                target: target.clone(),
                files: PathSample { paths, count },
            });
        }
    }
    warnings
}

/// The services whose uploads are unchanged, although a one-off container has merged a later one into their volumes.
/// Only a new task merges theirs again.
pub(super) async fn find_outdated_services(
    client: &mut Client,
    declared: &Declared,
    deployed: &BTreeMap<(String, String), Upload>,
) -> Vec<String> {
    let mut outdated = Vec::new();
    for ((volume, _), old) in deployed.iter().filter(|((volume, _), _)| !volume.is_empty()) {
        let is_unchanged = |(name, new): (&str, &Upload)| name == volume && new.digest == old.digest;
        let users = declared.services.iter().filter(|(name, service)| {
            !declared.cron_jobs.contains_key(*name) && spec_uploads(&service.spec.task).any(is_unchanged)
        });
        let users: Vec<_> = users.map(|(name, _)| name.clone()).collect();
        if users.is_empty() {
            continue;
        }
        let merged = fetch(client, volume, Duration::ZERO).await;
        if merged.sequence > old.sequence && merged.digest != old.digest {
            outdated.extend(users);
        }
    }
    outdated
}

/// The activity is empty if the node does not tell.
async fn fetch(client: &mut Client, volume: &str, period: Duration) -> Activity {
    let request = pb::CompareRequest {
        volume: volume.to_owned(),
        activity_ns: period.as_nanos().try_into().ok(),
        // Otherwise an older node would read all files.
        wants_base: true,
        ..Default::default()
    };
    match tokio::time::timeout(TIMEOUT, client.uploads.compare(request)).await {
        Ok(Ok(response)) => response.into_inner().activity.unwrap_or_default(),
        _ => Activity::default(),
    }
}
