//! Executes deferred rollouts and pending deletions on the leader, when they are due.

use super::super::Control;
use super::write::Mode;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_base::timer::sleep_coalesced;
use rswarm_kubernetes::write::{FollowUp, due_follow_ups, has_follow_ups};
use rswarm_manager::cluster::Cluster;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// The shortest time between two scans of the manifests.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);
/// The time between checks whether this node has become a manager.
const ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a deferred rollout or deletion is repeated after a success, such as while a namespace's deletion
/// waits for nodes.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// The delay before a failed deferred rollout or deletion is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Control {
    /// Runs deferred Kubernetes rollouts and deletions whenever this node is the leader. Never returns.
    pub(in crate::api) async fn drive_manifests(self) {
        loop {
            if let Ok(mut terms) = self.manager().map(|manager| manager.watch_leadership()) {
                loop {
                    let term = terms.borrow_and_update().clone();
                    if let Some((leadership, cluster)) = term.zip(self.cluster().ok()) {
                        leadership
                            .stop
                            .run_until_cancelled(self.run_follow_ups(&cluster.unrestricted()))
                            .await;
                    }
                    if terms.changed().await.is_err() {
                        break;
                    }
                }
            }
            sleep_coalesced(ROLE_CHECK_INTERVAL).await;
        }
    }

    /// Runs deferred rollouts and deletions as they become due. They run concurrently, so that one namespace's slow
    /// registry does not delay the others.
    async fn run_follow_ups(&self, cluster: &Cluster) {
        let mut applied = cluster.view().watch();
        let (mut names, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let state = cluster.state();
            for (name, work) in
                due_follow_ups(&state, rswarm_base::clock::cluster_time_after(state.cluster_time()))
            {
                if names.insert(name.clone()) {
                    running.push(Box::pin(self.follow_up(name, work)));
                }
            }
            let is_waiting = has_follow_ups(&state);
            drop(state);
            let next_scan = async {
                sleep(SCAN_INTERVAL).await;
                is_waiting || applied.changed().await.is_ok()
            };
            tokio::select! {
                Some(name) = running.next() => { names.remove(&name); }
                is_open = next_scan => if !is_open { return },
            }
        }
    }

    async fn follow_up(&self, name: String, work: FollowUp) -> String {
        let result = match work {
            FollowUp::Write(write) => self.write_locally(*write, Mode::Commit(None)).await.map(drop),
            FollowUp::Request(request) => Box::pin(self.admit(None, *request)).await.map(drop),
        };
        if let Err(error) = &result {
            tracing::warn!(error = error.message(), "cannot {name}, trying again");
        }
        sleep(if result.is_ok() { REPEAT_DELAY } else { RETRY_DELAY }).await;
        name
    }
}
