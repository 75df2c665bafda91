//! Replicates all retained uploads to every manager, and removes uploads that a node no longer needs.

use super::Member;
use anyhow::Result;
use rswarm_base::timer::sleep_coalesced;
use rswarm_base::uploads::{LABEL, blocking, remote_error};
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_control::rules::uploads;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a manager checks for missing uploads, and the retry delay after a failed fetch.
const INTERVAL: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
const COLLECT_INTERVAL: Duration = Duration::from_secs(300);
/// How long an unused upload is kept: a deployment or a plan may be about to reference it.
const RETENTION: Duration = Duration::from_secs(3600);

/// Replicates and garbage collects uploads until the member stops.
pub async fn replicate_uploads(member: Arc<Member>) {
    let work = async {
        let mut results = FetchResults::default();
        let mut collected = Instant::now();
        loop {
            sleep_coalesced(INTERVAL).await;
            member.set_conditions("uploads", results.fetch_missing(&member).await);
            if collected.elapsed() >= COLLECT_INTERVAL {
                collected = Instant::now();
                if let Err(error) = collect(&member).await {
                    tracing::warn!("cannot remove unused uploads: {error:#}");
                }
            }
        }
    };
    member.stop_token().run_until_cancelled(work).await;
}

/// The fetch result for each retained upload: `None` if this manager has it, otherwise the failure's time and error.
#[derive(Default)]
struct FetchResults(BTreeMap<String, Option<(Instant, String)>>);

impl FetchResults {
    /// Fetches new uploads. Returns a condition for each upload that a service needs but this manager still lacks.
    async fn fetch_missing(&mut self, member: &Member) -> Vec<NodeCondition> {
        let Some(state) = member.manager().map(|manager| manager.cluster().state()) else {
            self.0.clear();
            return Vec::new();
        };
        let retained = uploads::retained_digests(&state);
        self.0.retain(|digest, _| retained.contains(digest));
        for digest in retained {
            let is_due = |failure: &Option<(Instant, String)>| {
                failure.as_ref().is_some_and(|(at, _)| at.elapsed() >= RETRY_INTERVAL)
            };
            if self.0.get(&digest).is_none_or(is_due) {
                let failure = member.agent().upload_fetcher().ensure_present(&digest).await.err();
                self.0.insert(digest, failure.map(|error| (Instant::now(), format!("{error:#}"))));
            }
        }
        let missing: BTreeMap<&str, &str> = uploads::mounted_uploads(&state)
            .filter_map(|(_, upload)| {
                Some((upload.path.as_str(), self.0.get(&upload.digest)?.as_ref()?.1.as_str()))
            })
            .collect();
        let condition = |(path, reason): (&str, &str)| {
            let message = format!(
                "the uploaded files of {} are missing on this manager: {reason}",
                path.escape_debug()
            );
            NodeCondition::new(Kind::Host, message, "deploy the project again from its directory")
        };
        missing.into_iter().take(1).map(condition).collect()
    }
}

async fn collect(member: &Member) -> Result<()> {
    let mut retained = match member.manager() {
        Some(manager) => {
            uploads::retained_digests(&*manager.cluster().read_linearizable().await.map_err(remote_error)?)
        }
        // Remove nothing on a manager that has lost its Raft log, because it may have the last copy of an upload.
        None if member.identity().raft_id.is_some() => return Ok(()),
        None => BTreeSet::new(),
    };
    let host = member.host_services();
    let assignment = member.agent().assignment();
    let assigned = assignment
        .tasks
        .values()
        .filter(|task| task.is_wanted())
        .flat_map(|task| uploads::spec_uploads(&task.spec));
    let mut mounted: BTreeSet<String> = assigned.map(|(_, upload)| upload.digest.clone()).collect();
    retained.extend(mounted.iter().cloned());
    for container in host.executor.list() {
        mounted
            .extend(container.labels.keys().filter_map(|label| label.strip_prefix(LABEL)).map(str::to_owned));
    }
    let store = host.uploads.clone();
    blocking(move || store.collect(&retained, &mounted, RETENTION)).await
}
