//! The cluster's recent events.

use super::poll_interval::{RESUBSCRIBE_DELAY, wait_for_next_refresh};
use super::task_cache::ChangedServices;
use crate::output::units::now_ms;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The maximum number of events retained.
const EVENTS_MAX: usize = 400;
/// How far back events are requested.
const EVENT_WINDOW_MS: u64 = 24 * 60 * 60 * 1000;

/// The Raft log index of an event, and its position within that log entry. Used to deduplicate events that are read
/// twice after a daemon restart.
pub type EventPosition = (u64, usize);

/// A cluster event, prepared for display.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Event {
    /// When the event occurred, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The kind of object that the event is about: `service`, `node`, `container`, …
    pub kind: String,
    /// The kind of event: `create`, `die`, …
    pub action: String,
    /// The object's id.
    pub id: String,
    /// The object's name.
    pub name: String,
    /// The ID of the task's service, if the event is about a task.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// The ID of the task's node, if the event is about a task.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// The event's attributes, as comma-separated `name=value` pairs.
    #[serde(rename = "words")]
    pub message: String,
}

/// Buffers the cluster's recent events, and signals when new ones arrive.
#[derive(Debug, Default)]
pub struct EventFeed {
    state: Mutex<FeedState>,
    new_event: Notify,
}

#[derive(Debug, Default)]
struct FeedState {
    events: BTreeMap<EventPosition, Event>,
    /// The position of the event that was read last.
    position: EventPosition,
    /// The services affected by events since the last refresh.
    changed_services: ChangedServices,
}

impl EventFeed {
    /// Reads the cluster's events as they happen, until the future is dropped.
    pub async fn watch_cluster(&self, mut client: Client) {
        loop {
            let since_ms = now_ms().saturating_sub(EVENT_WINDOW_MS);
            let request = pb::EventsRequest { since_ms, until_ms: 0, follow: true };
            if let Ok(response) = client.events.events(request).await {
                let mut batches = response.into_inner();
                self.lock().position = EventPosition::default();
                while let Ok(Some(batch)) = batches.message().await {
                    self.lock().add(batch.events);
                    self.new_event.notify_one();
                }
            }
            sleep(RESUBSCRIBE_DELAY).await;
        }
    }

    /// Waits until the next refresh is due, given how long the last one took.
    pub async fn wait_for_next_refresh(&self, elapsed: Duration) {
        wait_for_next_refresh(elapsed, &self.new_event).await;
    }

    /// The recent events, oldest first.
    pub fn recent_events(&self) -> BTreeMap<EventPosition, Event> {
        self.lock().events.clone()
    }

    /// The services affected by events since the last call.
    pub(super) fn take_changed(&self) -> ChangedServices {
        std::mem::take(&mut self.lock().changed_services)
    }

    fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FeedState {
    /// Records events, which must be in Raft log order, and notes the services that they affect.
    fn add(&mut self, events: Vec<pb::Event>) {
        for event in events {
            match event.r#type.as_str() {
                "node" => self.changed_services.affects_all = true,
                "service" => self.changed_services.add(&event.id),
                _ if !event.service.is_empty() => self.changed_services.add(&event.service),
                _ => {}
            }
            let (index, position) = self.position;
            self.position = (event.index, if event.index == index { position + 1 } else { 0 });
            self.events.insert(self.position, event.into());
            if self.events.len() > EVENTS_MAX {
                self.events.pop_first();
            }
        }
    }
}

impl From<pb::Event> for Event {
    fn from(event: pb::Event) -> Self {
        let pairs = event.attributes.iter().filter(|attribute| attribute.name != "image");
        let details: Vec<String> = pairs.map(|pair| format!("{}={}", pair.name, pair.value)).collect();
        Self {
            at_ms: event.at_ms,
            kind: event.r#type,
            action: event.action,
            id: event.id,
            name: event.name,
            service: event.service,
            node: event.node,
            message: details.join(", "),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(index: u64, action: &str) -> pb::Event {
        pb::Event { index, r#type: "container".into(), action: action.into(), ..Default::default() }
    }

    #[test]
    fn replayed_events_are_deduplicated() {
        let mut last = FeedState::default();
        let all = [event(3, "create"), event(3, "start"), event(4, "die")];
        last.add(all.to_vec());
        last.position = EventPosition::default();
        last.add(all[..1].to_vec());
        last.add(all[1..].to_vec());
        let actions = last.events.iter().map(|(position, event)| (*position, event.action.as_str()));
        assert_eq!(actions.collect::<Vec<_>>(), [((3, 0), "create"), ((3, 1), "start"), ((4, 0), "die")]);
    }

    #[test]
    fn events_name_the_services_whose_tasks_have_changed() {
        let events = EventFeed::default();
        let of = |kind: &str| pb::Event { r#type: kind.into(), id: "db".into(), ..Default::default() };
        events.lock().add(vec![
            pb::Event { service: "web".into(), ..event(1, "die") },
            of("service"),
            of("network"),
        ]);
        assert_eq!(
            events.take_changed(),
            ChangedServices { services: ["db".into(), "web".into()].into(), affects_all: false }
        );
        events.lock().add(vec![of("node")]);
        assert_eq!(
            events.take_changed(),
            ChangedServices { affects_all: true, ..ChangedServices::default() }
        );
    }

    #[test]
    fn only_the_last_events_are_kept() {
        let mut last = FeedState::default();
        last.add((1..=EVENTS_MAX as u64 + 5).map(|index| event(index, "start")).collect());
        assert_eq!(last.events.len(), EVENTS_MAX);
        assert_eq!(last.events.first_key_value().map(|(position, _)| *position), Some((6, 0)));
    }
}
