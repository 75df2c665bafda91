//! Sends webhook and heartbeat requests to all alert receivers concurrently, so that a slow receiver does not delay the
//! others.

use super::{EVALUATION_INTERVAL, payload, webhook};
use rswarm_base::clock;
use rswarm_control::model::{AlertEvent, AlertReceiver};
use rswarm_control::report::alerts::{DeliveryError, Heartbeat, Notifier, Observation};
use rswarm_control::{State, Timestamp};
use std::collections::BTreeMap;
use tokio::task::JoinSet;

/// Tracks the delivery timers and in-flight requests of all alert receivers. Dropping it cancels the requests.
#[derive(Default)]
pub(super) struct AlertSender {
    timers: BTreeMap<u64, (Notifier, Heartbeat)>,
    requests: JoinSet<DeliveryResult>,
}

struct DeliveryResult {
    receiver: u64,
    /// The alert events that the request carried; `None` for a heartbeat.
    events: Option<Vec<AlertEvent>>,
    result: Result<(), DeliveryError>,
}

pub(super) fn cluster_now(state: &State) -> Timestamp {
    clock::cluster_time_after(state.cluster_time())
}

impl AlertSender {
    /// Updates the alerts and delivery status in `receiver`, a copy of the stored one, from the `observed` problems.
    pub(super) fn update(
        &mut self,
        state: &State,
        receiver: &mut AlertReceiver,
        observed: &Observation,
        seed: u64,
    ) {
        let (notifier, heartbeat) = self.timers.entry(receiver.id).or_default();
        notifier.update(state, receiver, observed, seed, cluster_now(state));
        heartbeat.update(receiver);
    }

    pub(super) fn is_pending(&self) -> bool {
        self.timers.values().any(|(notifier, _)| notifier.is_pending())
    }

    pub(super) fn send_events(&mut self, state: &State, receiver: &AlertReceiver) {
        let Some(url) = receiver.spec.webhook.clone() else { return };
        let Some(due) = self.timers.entry(receiver.id).or_default().0.due(receiver, cluster_now(state))
        else {
            return;
        };
        let (payload, count) =
            payload::render(&payload::Origin::new(state, receiver), receiver.spec.format, due);
        let receiver = receiver.id;
        let events = Some(due[..count].to_vec());
        self.requests.spawn(async move {
            DeliveryResult { receiver, events, result: webhook::send(&url, Some(payload)).await }
        });
    }

    pub(super) fn send_heartbeat(&mut self, state: &State, receiver: &AlertReceiver) {
        let Some(url) = receiver.spec.heartbeat.clone() else { return };
        if self.timers.entry(receiver.id).or_default().1.try_start(receiver, cluster_now(state)) {
            let receiver = receiver.id;
            self.requests.spawn(async move {
                DeliveryResult { receiver, events: None, result: webhook::send(&url, None).await }
            });
        }
    }

    /// Waits until a webhook request finishes, and records its result, or until the next alert evaluation is due.
    pub(super) async fn wait(&mut self, state: &State) {
        let find = |id: u64| state.alert_receivers().find(|it| it.id == id);
        self.timers.retain(|id, _| find(*id).is_some());
        let joined = tokio::select! {
            Some(joined) = self.requests.join_next() => joined,
            () = tokio::time::sleep(EVALUATION_INTERVAL) => return,
        };
        let Ok(DeliveryResult { receiver, events, result }) = joined else {
            // A request task panicked. Reset all state, or its alert receiver would wait for the result forever.
            *self = Self::default();
            return tokio::time::sleep(EVALUATION_INTERVAL).await;
        };
        if let Some((error, receiver)) = result.as_ref().err().zip(find(receiver)) {
            tracing::warn!(
                receiver = receiver.name,
                heartbeat = events.is_none(),
                error = error.message,
                "cannot reach an alert receiver"
            );
        }
        match (self.timers.get_mut(&receiver), events) {
            (Some((notifier, _)), Some(events)) => notifier.record(&events, result, cluster_now(state)),
            (Some((_, heartbeat)), None) => heartbeat.record(result, cluster_now(state)),
            (None, _) => {}
        }
    }
}
