//! Sends the alerts that [`rswarm_control::report::alerts`] decides on, and serves the `Alerts` service.

mod courier;
mod handlers;
mod leader;
mod payload;
mod quorum;
mod webhook;

use crate::leader_runner::{Controller, Due, Term};
use crate::member::Member;
use rswarm_base::timer::sleep_coalesced;
use rswarm_control::{State, Timestamp};
use std::sync::Arc;
use std::time::Duration;

const EVALUATION_INTERVAL: Duration = Duration::from_secs(1);

/// Sends alerts about quorum loss while this member is a manager. Never returns.
pub(super) async fn run(member: Arc<Member>) {
    loop {
        if let Some(view) = member.manager().map(|manager| manager.cluster().view().clone()) {
            let has_receivers = || sends_alerts(&view.state());
            // Wait until the cluster has an alert receiver. The wait fails if the manager stops.
            let is_needed = view.watch().wait_for(|_| has_receivers()).await.is_ok();
            if let Some(manager) = member.manager().filter(|_| is_needed) {
                Box::pin(quorum::run(&member, &manager)).await;
            }
        }
        sleep_coalesced(EVALUATION_INTERVAL).await;
    }
}

/// Sends all other alerts, while the cluster has receivers.
pub(super) struct AlertController;

impl Controller for AlertController {
    type Work = ();

    fn due(state: &State, _: Timestamp) -> Due<()> {
        Due {
            work: sends_alerts(state).then(|| ("alerts".to_owned(), ())).into_iter().collect(),
            wake_at: None,
        }
    }

    async fn execute(&self, term: &Term, _: &str, (): ()) {
        leader::run(&term.member, &term.manager).await;
    }
}

fn sends_alerts(state: &State) -> bool {
    state.alert_receivers().next().is_some() && !state.holds(rswarm_control::model::Activity::Alerts)
}
