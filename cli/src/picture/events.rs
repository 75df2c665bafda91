//! The last events of the cluster.

use super::known::News;
use super::pace::{EVENTS_AGAIN, until_next_look};
use crate::output::units::now_ms;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The most events that are kept.
const EVENTS_MAX: usize = 400;
/// The age of the oldest events that are asked for.
const EVENTS_OF_MS: u64 = 24 * 60 * 60 * 1000;

/// The index of an event's log entry, and its place among the events of that entry. So events that are read twice,
/// because the daemon was restarted, are there once.
pub type Place = (u64, usize);

/// An event.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Event {
    /// When it happened.
    pub at_ms: u64,
    /// The kind of its object: `service`, `node`, `container`, …
    pub kind: String,
    /// The kind of event: `create`, `die`, …
    pub action: String,
    /// The object's id.
    pub id: String,
    /// The object's name.
    pub name: String,
    /// For a task, its service's id.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// For a task, its node's id.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Further details.
    pub words: String,
}

/// The last events, and the signal that there are new ones.
#[derive(Debug, Default)]
pub struct Events {
    last: Mutex<Last>,
    happened: Notify,
}

#[derive(Debug, Default)]
struct Last {
    events: BTreeMap<Place, Event>,
    /// The place of the event that was read last.
    at: Place,
    /// The subjects of the events since the last look.
    news: News,
}

impl Events {
    /// Reads the cluster's events as they happen, until the future is dropped.
    pub async fn follow(&self, mut client: Client) {
        loop {
            let since_ms = now_ms().saturating_sub(EVENTS_OF_MS);
            let request = pb::EventsRequest { since_ms, until_ms: 0, follow: true };
            if let Ok(answer) = client.events.events(request).await {
                let mut batches = answer.into_inner();
                self.lock().at = Place::default();
                while let Ok(Some(batch)) = batches.message().await {
                    self.lock().add(batch.events);
                    self.happened.notify_one();
                }
            }
            sleep(EVENTS_AGAIN).await;
        }
    }

    /// Waits after a look at the cluster that took this long, until the next one is worth it.
    pub async fn until_next_look(&self, took: Duration) {
        until_next_look(took, &self.happened).await;
    }

    /// The last events, oldest first.
    pub fn last(&self) -> BTreeMap<Place, Event> {
        self.lock().events.clone()
    }

    /// The subjects of the events since the last call.
    pub(super) fn take_news(&self) -> News {
        std::mem::take(&mut self.lock().news)
    }

    fn lock(&self) -> MutexGuard<'_, Last> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Last {
    /// Adds events in the order of the log.
    fn add(&mut self, events: Vec<pb::Event>) {
        for event in events {
            match event.r#type.as_str() {
                "node" => self.news.is_about_all = true,
                "service" => self.news.add(&event.id),
                _ if !event.service.is_empty() => self.news.add(&event.service),
                _ => {}
            }
            let (index, place) = self.at;
            self.at = (event.index, if event.index == index { place + 1 } else { 0 });
            self.events.insert(self.at, event.into());
            if self.events.len() > EVENTS_MAX {
                self.events.pop_first();
            }
        }
    }
}

impl From<pb::Event> for Event {
    fn from(event: pb::Event) -> Self {
        let pairs = event.attributes.iter().filter(|attribute| attribute.name != "image");
        let words: Vec<String> = pairs.map(|pair| format!("{}={}", pair.name, pair.value)).collect();
        Self {
            at_ms: event.at_ms,
            kind: event.r#type,
            action: event.action,
            id: event.id,
            name: event.name,
            service: event.service,
            node: event.node,
            words: words.join(", "),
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
    fn events_that_are_read_again_are_there_once() {
        let mut last = Last::default();
        let all = [event(3, "create"), event(3, "start"), event(4, "die")];
        last.add(all.to_vec());
        last.at = Place::default();
        last.add(all[..1].to_vec());
        last.add(all[1..].to_vec());
        let actions = last.events.iter().map(|(place, event)| (*place, event.action.as_str()));
        assert_eq!(actions.collect::<Vec<_>>(), [((3, 0), "create"), ((3, 1), "start"), ((4, 0), "die")]);
    }

    #[test]
    fn events_name_the_services_whose_tasks_have_changed() {
        let events = Events::default();
        let of = |kind: &str| pb::Event { r#type: kind.into(), id: "db".into(), ..Default::default() };
        events.lock().add(vec![
            pb::Event { service: "web".into(), ..event(1, "die") },
            of("service"),
            of("network"),
        ]);
        assert_eq!(
            events.take_news(),
            News { services: ["db".into(), "web".into()].into(), is_about_all: false }
        );
        events.lock().add(vec![of("node")]);
        assert_eq!(events.take_news(), News { is_about_all: true, ..News::default() });
    }

    #[test]
    fn only_the_last_events_are_kept() {
        let mut last = Last::default();
        last.add((1..=EVENTS_MAX as u64 + 5).map(|index| event(index, "start")).collect());
        assert_eq!(last.events.len(), EVENTS_MAX);
        assert_eq!(last.events.first_key_value().map(|(place, _)| *place), Some((6, 0)));
    }
}
