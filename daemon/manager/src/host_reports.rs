//! Records the IP routes and node conditions that a node reports about its host.

use super::cluster::Cluster;
use rswarm_base::clock;
use rswarm_control::ids::NodeId;
use rswarm_control::model::{NodeCondition, Subnet};
use rswarm_control::{level, reconcile::conditions, rules::autolock};
use rswarm_proto::v1 as pb;
use std::time::Duration;
use tokio::sync::watch;

/// The shortest time between two writes for one node, so that a flapping condition cannot flood the log.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Conditions beyond this number in one report are ignored.
const CONDITIONS_PER_REPORT_MAX: usize = 2000;

/// Records a node's report whenever it changes. Ends with the session.
pub async fn record(cluster: &Cluster, node: NodeId, mut reports: watch::Receiver<pb::HostReport>) {
    while reports.changed().await.is_ok() {
        loop {
            let pb::HostReport { routes, conditions, unlock_key_id } = reports.borrow_and_update().clone();
            let routes: Vec<Subnet> = routes.into_iter().filter_map(|route| route.try_into().ok()).collect();
            let reported = conditions.into_iter().take(CONDITIONS_PER_REPORT_MAX);
            let reported: Vec<NodeCondition> = reported.filter_map(|wire| wire.try_into().ok()).collect();
            let state = cluster.state();
            let now = clock::cluster_time_after(state.cluster_time());
            // Keep re-evaluating the report if the outcome depends on the feature level or on a peer's status, which
            // can change without a new report.
            let may_change = state.feature_level() < level::NODE_CONDITIONS
                || reported.iter().any(|condition| condition.peer.is_some());
            let mut changes =
                Vec::from_iter(conditions::record_report(&state, node, &routes, &reported, now));
            changes.extend(autolock::record_report(&state, node, &unlock_key_id));
            drop(state);
            match changes.is_empty() {
                false => {
                    if let Err(error) = cluster.commit(changes, now).await {
                        tracing::warn!(%node, %error, "cannot record the node's conditions, trying again");
                    }
                }
                true if may_change => {}
                true => break,
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }
}
