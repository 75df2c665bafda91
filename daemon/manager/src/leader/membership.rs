//! Reconciles the Raft group with the managers' roles, one change at a time.

use crate::cluster::Cluster;
use rswarm_control::ids::RaftId;
use rswarm_control::rules::membership::{MembershipChange, membership_changes, raft_membership};
use rswarm_raft::{ChangeError, Member, MemberRole};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a new manager may take to catch up before another attempt.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Runs on the leader until `stop` is canceled.
pub async fn reconcile_membership(cluster: Cluster, stop: CancellationToken) {
    stop.run_until_cancelled(reconcile(&cluster)).await;
}

async fn reconcile(cluster: &Cluster) {
    let mut state = cluster.view().watch();
    let mut status = cluster.log().watch();
    // The number of failed attempts since the last change.
    let mut failures = 0;
    loop {
        state.mark_unchanged();
        let membership_index = status.borrow().membership_index;
        let mut steps = pending_steps(cluster);
        if steps.is_empty() {
            failures = 0;
            let has_stopped = tokio::select! {
                changed = state.changed() => changed.is_err(),
                changed = status.wait_for(|status| status.membership_index != membership_index) => changed.is_err(),
            };
            if has_stopped {
                return;
            }
        } else if let Err(error) = apply(cluster, steps.swap_remove(failures % steps.len())).await {
            tracing::warn!(%error, "cannot change the managers' votes yet");
            failures += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else {
            failures = 0;
        }
    }
}

fn pending_steps(cluster: &Cluster) -> Vec<MembershipChange> {
    let state = cluster.state();
    let learners = cluster.log().status().learners;
    let learners = learners.iter().map(|learner| RaftId(learner.id.0));
    let abandoned = learners.filter(|id| !raft_membership(&state).contains_key(id));
    abandoned.map(MembershipChange::Remove).chain(membership_changes(&state, &cluster.voters())).collect()
}

async fn apply(cluster: &Cluster, step: MembershipChange) -> Result<(), ChangeError> {
    match step {
        MembershipChange::Remove(member_id) => {
            tracing::info!(%member_id, "removing a manager");
            cluster.log().remove(rswarm_raft::RaftId(member_id.0)).await
        }
        MembershipChange::Add(id, member) => {
            tracing::info!(node = %member.node, addr = %member.addr, "adding a manager");
            let mut wanted = raft_membership(&cluster.state());
            wanted.insert(id, member.clone());
            let member =
                Member { id: rswarm_raft::RaftId(id.0), addr: member.addr, node: member.node.to_string() };
            // A demotion or a corrected address does not wait for a manager that may never catch up.
            let mut state = cluster.view().watch();
            let is_outdated = |_: &u64| {
                let members = raft_membership(&cluster.state());
                wanted.iter().any(|(id, member)| members.get(id) != Some(member))
            };
            tokio::select! {
                biased;
                Ok(()) = async { state.wait_for(is_outdated).await.map(drop) } => Ok(()),
                added = cluster.log().add(member, MemberRole::Voter, CATCH_UP_TIMEOUT) => added,
            }
        }
    }
}
