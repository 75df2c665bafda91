//! Node-local events that are not in the Raft log: container pauses, stops, signals and execs, and image and volume
//! changes. Like Docker, the daemon keeps the most recent ones in memory.

use rswarm_containers::executor::{Executor, NAME_LABEL};
use rswarm_proto::v1 as pb;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use tokio::sync::broadcast;

/// The event attribute that holds the namespace of a private image.
pub const NAMESPACE_ATTRIBUTE: &str = "namespace";
/// How many events are kept, and how far a subscriber may fall behind.
const EVENTS_MAX: usize = 1024;
/// The maximum length of an event's action, which may contain a command line.
const ACTION_CHARS_MAX: usize = 512;

/// The recent events, and their subscribers.
pub struct EventLog {
    recent_events: Mutex<VecDeque<pb::Event>>,
    /// Events are boxed, because the channel allocates all its slots in advance.
    sender: broadcast::Sender<Box<pb::Event>>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self { recent_events: Mutex::default(), sender: broadcast::Sender::new(EVENTS_MAX) }
    }
}

impl EventLog {
    /// Records an event of a container, with Docker's name for the action.
    pub fn record_container_event(
        &self,
        executor: &Executor,
        id: &str,
        action: &str,
        attributes: &[(&str, &str)],
    ) {
        let name = executor.inspect(id).ok().and_then(|mut it| it.labels.remove(NAME_LABEL));
        self.record("container", action, (id, &name.unwrap_or_default()), attributes);
    }

    /// Records an event of an image.
    pub fn record_image_event(&self, namespace: Option<&str>, action: &str, id: &str, name: &str) {
        self.record("image", action, (id, name), namespace.map(|it| (NAMESPACE_ATTRIBUTE, it)).as_slice());
    }

    /// Records that a volume was created or removed.
    pub fn record_volume_event(&self, name: &str, exists: bool) {
        self.record(
            "volume",
            if exists { "create" } else { "destroy" },
            (name, name),
            &[("driver", "local")],
        );
    }

    /// Returns the events since `since_ms`, and a receiver for all later ones.
    pub fn subscribe(&self, since_ms: u64) -> (Vec<pb::Event>, broadcast::Receiver<Box<pb::Event>>) {
        let recent = self.recent_events.lock().unwrap_or_else(PoisonError::into_inner);
        (recent.iter().filter(|event| event.at_ms >= since_ms).cloned().collect(), self.sender.subscribe())
    }

    fn record(&self, kind: &str, action: &str, (id, name): (&str, &str), attributes: &[(&str, &str)]) {
        let attribute =
            |&(name, value): &(&str, &str)| pb::event::Attribute { name: name.into(), value: value.into() };
        let event = pb::Event {
            // This event has no Raft log index. Use the maximum, because clients skip indexes that they have already
            // seen.
            index: u64::MAX,
            at_ms: crate::clock::now().0,
            r#type: kind.into(),
            action: action.chars().take(ACTION_CHARS_MAX).collect(),
            id: id.into(),
            name: name.into(),
            attributes: attributes.iter().map(attribute).collect(),
            ..Default::default()
        };
        let mut recent = self.recent_events.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.len() == EVENTS_MAX {
            recent.pop_front();
        }
        recent.push_back(event.clone());
        // An error means that there is no subscriber.
        let _ = self.sender.send(Box::new(event));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscriber_gets_the_recent_events_and_then_each_new_one() {
        let activity = EventLog::default();
        (0..=EVENTS_MAX).for_each(|number| activity.record_volume_event(&number.to_string(), true));
        let (recent, mut later) = activity.subscribe(0);
        assert_eq!((recent.len(), recent[0].id.as_str()), (EVENTS_MAX, "1"));
        activity.record_volume_event("data", false);
        assert_eq!(later.try_recv().map(|event| event.action), Ok("destroy".into()));
        assert!(activity.subscribe(u64::MAX).0.is_empty());
    }
}
