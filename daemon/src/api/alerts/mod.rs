//! Sends the alerts that [`rswarm_control::alerts`] decides on, and serves the `Alerts` service.

mod courier;
mod handlers;
mod leader;
mod payload;
mod quorum;
mod webhook;

use crate::member::Member;
use rswarm_base::timer::sleep_coalesced;
use rswarm_manager::Manager;
use std::sync::Arc;
use std::time::Duration;

const EVALUATION_INTERVAL: Duration = Duration::from_secs(1);

/// Sends alerts while this member is a manager and the cluster has receivers. Never returns.
pub(super) async fn run(member: Arc<Member>) {
    loop {
        if let Some(view) = member.manager().map(|manager| manager.cluster().view().clone()) {
            let has_receivers = || view.state().alert_receivers().next().is_some();
            // Wait until the cluster has an alert receiver. The wait fails if the manager stops.
            let is_needed = view.watch().wait_for(|_| has_receivers()).await.is_ok();
            if let Some(manager) = member.manager().filter(|_| is_needed) {
                tokio::select! {
                    () = Box::pin(quorum::run(&member, &manager)) => {}
                    () = Box::pin(run_while_leader(&member, &manager)) => {}
                }
            }
        }
        sleep_coalesced(EVALUATION_INTERVAL).await;
    }
}

/// Runs the leader's alert loop during each term in which this manager leads. Never returns.
async fn run_while_leader(member: &Arc<Member>, manager: &Arc<Manager>) {
    let mut terms = manager.watch_leadership();
    loop {
        let term = terms.borrow_and_update().clone();
        if let Some(leadership) = term {
            leadership.stop.run_until_cancelled(leader::run(member, manager)).await;
        }
        if terms.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
