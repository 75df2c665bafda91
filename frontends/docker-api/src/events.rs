//! `GET /events`: streams cluster events and this node's container events in Docker's format.

use crate::event::{Event, OBJECT_TYPES};
use crate::event_feed::Update;
use crate::event_merge::{self, EventLine};
use crate::masked::masked_request;
use crate::timestamp::{now_ms, parse_timestamp};
use crate::{Api, Call, Client, Failure, Filters, Reply, pb};
use std::io;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tonic::{Status, Streaming};

const FILTERS: [&str; 14] = [
    "service",
    "node",
    "secret",
    "config",
    "network",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "plugin",
    "scope",
    "type",
    "volume",
];

/// The container events that the local node reports itself.
const LOCAL_ACTIONS: [&str; 2] = ["start", "die"];

/// The number of events buffered for a slow client.
const CHANNEL_CAPACITY: usize = 64;
/// The maximum assumed clock skew of the leader, which timestamps the events.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The delay before a worker resubscribes to cluster events after losing its manager.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(2);

/// The events that a client wants.
#[derive(Clone)]
struct Subscription {
    filters: Filters,
    /// This node's ID. Container events from other nodes are omitted, because clients expect containers to be local.
    node: String,
    /// Events up to and including this Raft log index are skipped.
    after_index: u64,
    /// From this time on, the local node reports container starts and exits, so the managers' copies are skipped.
    local_since_ms: u64,
}

/// The log index and time of the last event received.
#[derive(Clone, Copy, Default)]
struct Position {
    index: u64,
    at_ms: u64,
}

type Sender = mpsc::Sender<EventLine>;

pub(crate) async fn stream_events(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &FILTERS)?;
    let mut client = api.client();
    let status = client.brief_status().await?;
    let earlier_ms = now_ms().saturating_sub(CLOCK_SKEW_MS);
    let (since_ms, after) = match call.query("since") {
        // A worker has no Raft log, so new events can only be identified by their timestamps.
        "" if status.applied == 0 => (now_ms(), 0),
        "" => (earlier_ms, status.applied),
        since => (parse_timestamp(since)?, 0),
    };
    let until_ms = parse_timestamp(call.query("until"))?;
    let mut listener =
        Subscription { filters, node: status.node_id.clone(), after_index: after, local_since_ms: u64::MAX };
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    let is_replay = !call.query("since").is_empty();
    let request = pb::WatchActivityRequest { since_ms: if is_replay { since_ms } else { now_ms() } };
    let activity = client.containers.watch_activity(request).await?.into_inner();
    let local = listener.clone();
    let lines = move |batch: pb::EventBatch| {
        let events =
            batch.events.iter().filter(|it| until_ms == 0 || it.at_ms <= until_ms).filter_map(Event::read);
        events.filter(|event| local.wants(event)).map(|event| (event.at_ms, Ok(event.line))).collect()
    };
    let receiver = event_merge::merge(receiver, activity, lines, is_replay);
    if status.role() != pb::Role::Manager && api.own_task.is_none() {
        // On a worker, watch container events locally, which is faster and works without the managers.
        let local_events =
            client.containers.watch_containers(pb::WatchContainersRequest { until_ms }).await?;
        tokio::spawn(forward(listener.clone(), local_events.into_inner(), sender.clone()));
        let listener = Subscription { local_since_ms: now_ms(), ..listener };
        let request = pb::EventsRequest { since_ms, until_ms, follow: true };
        tokio::spawn(forward_cluster_events(listener, client, request, sender));
    } else if after == 0 || until_ms != 0 {
        tokio::spawn(forward(listener, events(client, since_ms, until_ms).await?, sender));
    } else {
        let feed = api.events.join(events(client.clone(), since_ms, 0)).await?;
        // Skip events up to the current log index, which predate this subscription.
        listener.after_index = client.brief_status().await?.applied;
        tokio::spawn(forward_shared_feed(listener, feed, client, sender));
    }
    Ok(Reply::stream("application/json", receiver))
}

/// Streams the cluster's events in a time range, which may be open-ended.
async fn events(
    mut client: Client,
    since_ms: u64,
    until_ms: u64,
) -> Result<Streaming<pb::EventBatch>, Failure> {
    let request = pb::EventsRequest { since_ms, until_ms, follow: true };
    Ok(client.events.events(request).await?.into_inner())
}

/// Forwards events from the shared feed. A client that lags continues on its own stream from its current position.
async fn forward_shared_feed(
    mut listener: Subscription,
    mut feed: broadcast::Receiver<Update>,
    client: Client,
    sender: Sender,
) {
    let mut last = listener.after_index;
    let mut last_ms = now_ms();
    loop {
        let update = tokio::select! {
            () = sender.closed() => return,
            update = feed.recv() => update,
        };
        match update {
            Ok(Update::Events(events)) => {
                if !listener.forward(&events, &sender).await {
                    return;
                }
                if let Some(event) = events.last() {
                    last = event.index;
                    last_ms = event.at_ms;
                }
            }
            Ok(Update::Broken(message)) => return abort_response(&message, &sender).await,
            Err(RecvError::Closed) => return,
            Err(RecvError::Lagged(_)) => break,
        }
    }
    drop(feed);
    listener.after_index = listener.after_index.max(last);
    match events(client, last_ms.saturating_sub(CLOCK_SKEW_MS), 0).await {
        Ok(events) => forward(listener, events, sender).await,
        Err(failure) => abort_response(&failure.message, &sender).await,
    }
}

/// Sends events until there are no more, or until the client disconnects.
async fn forward(listener: Subscription, events: Streaming<pb::EventBatch>, sender: Sender) {
    if let Err(status) = listener.relay(events, &sender, &mut Position::default()).await {
        abort_response(status.message(), &sender).await;
    }
}

/// Forwards the events that a worker receives from managers, reconnecting when a manager goes away.
async fn forward_cluster_events(
    mut listener: Subscription,
    mut client: Client,
    mut request: pb::EventsRequest,
    sender: Sender,
) {
    let mut reached = Position::default();
    loop {
        if let Ok(events) = client.events.events(masked_request(request)).await
            && let Err(status) = listener.relay(events.into_inner(), &sender, &mut reached).await
        {
            tracing::debug!(%status, "event stream from the manager failed");
        }
        if request.until_ms != 0 && request.until_ms <= now_ms() {
            return;
        }
        listener.after_index = listener.after_index.max(reached.index);
        request.since_ms = request.since_ms.max(reached.at_ms);
        tokio::select! {
            () = sender.closed() => return,
            () = tokio::time::sleep(RESUBSCRIBE_DELAY) => {}
        }
    }
}

/// Aborts the response with an error.
async fn abort_response(message: &str, sender: &Sender) {
    let _ = sender.send((u64::MAX, Err(io::Error::other(message.to_owned())))).await;
}

impl Subscription {
    /// Forwards matching events until the stream ends or the client disconnects.
    async fn relay(
        &self,
        mut events: Streaming<pb::EventBatch>,
        sender: &Sender,
        reached: &mut Position,
    ) -> Result<(), Status> {
        loop {
            let batch = tokio::select! {
                () = sender.closed() => return Ok(()),
                batch = events.message() => batch?,
            };
            let Some(batch) = batch else { return Ok(()) };
            let events: Vec<Event> = batch.events.iter().filter_map(Event::read).collect();
            if !self.forward(&events, sender).await {
                return Ok(());
            }
            if let Some(last) = batch.events.last() {
                *reached = Position { index: last.index, at_ms: last.at_ms };
            }
        }
    }

    /// Sends the events that match the client's filters. Returns whether the client is still connected.
    async fn forward(&self, events: &[Event], sender: &Sender) -> bool {
        for event in events.iter().filter(|event| self.wants(event)) {
            if sender.send((event.at_ms, Ok(event.line.clone()))).await.is_err() {
                return false;
            }
        }
        true
    }

    fn wants(&self, event: &Event) -> bool {
        if event.index <= self.after_index || event.node.as_ref().is_some_and(|node| *node != self.node) {
            return false;
        }
        let is_reported_locally = event.node.is_some() && LOCAL_ACTIONS.contains(&event.action.as_str());
        if is_reported_locally && event.at_ms >= self.local_since_ms {
            return false;
        }
        let filters = &self.filters;
        let attributes = &event.attributes;
        let name = attributes.get("name").map_or("", String::as_str);
        let is = |filter: &str| event.id.starts_with(filter) || name.starts_with(filter);
        filters.passes("type", |filter| filter == event.kind)
            && filters.passes("event", |filter| action_matches_filter(&event.action, filter))
            && filters.passes("scope", |filter| filter == event.scope())
            && filters.passes("image", |image| {
                attributes.get("image").map_or(event.kind == "image" && is(image), |is| is.starts_with(image))
            })
            && ["daemon", "plugin"].iter().all(|kind| filters.values(kind).is_empty())
            && (event.kind == "volume" || filters.values("volume").is_empty())
            && OBJECT_TYPES.iter().all(|kind| filters.passes(kind, is))
            && filters.labels("label", attributes)
    }
}

/// Whether an event has the wanted action. `health_status` also matches `health_status: healthy`.
fn action_matches_filter(action: &str, filter: &str) -> bool {
    action == filter || action.split_once(':').is_some_and(|(kind, _)| kind == filter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::TaskId;
    use rswarm_formats::docker::container_id;
    use serde_json::{Value as Json, json};

    fn event(kind: &str) -> pb::Event {
        let attribute =
            |name: &str, value: &str| pb::event::Attribute { name: name.into(), value: value.into() };
        pb::Event {
            index: 17,
            at_ms: 1_795_216_027_500,
            r#type: kind.into(),
            action: "update".into(),
            id: TaskId(9).to_string(),
            name: "web".into(),
            attributes: vec![attribute("updatestate.new", "completed")],
            ..Default::default()
        }
    }

    fn filtered(filters: &str, event: &pb::Event) -> Option<Json> {
        let filters = Filters::read(filters, &FILTERS).expect("these are filters");
        let event = Event::read(event)?;
        let listener = Subscription { filters, node: "n1".into(), after_index: 16, local_since_ms: u64::MAX };
        listener.wants(&event).then(|| serde_json::from_slice(&event.line).expect("a line of JSON"))
    }

    #[test]
    fn an_event_of_a_service_has_the_attributes_that_swarm_cronjob_reads() {
        let report = filtered(r#"{"type":{"service":true}}"#, &event("service")).expect("it is wanted");
        assert_eq!(report["Actor"]["Attributes"], json!({ "name": "web", "updatestate.new": "completed" }));
        assert_eq!((&report["Type"], &report["scope"]), (&json!("service"), &json!("swarm")));
        assert_eq!(
            (&report["time"], &report["timeNano"]),
            (&json!(1_795_216_027), &json!(1_795_216_027_500_000_000_u64))
        );
    }

    #[test]
    fn container_events_are_limited_to_this_node() {
        let mut die = pb::Event {
            action: "die".into(),
            name: "web.1".into(),
            service: "s1".into(),
            node: "n1".into(),
            ..event("container")
        };
        let report = filtered(r#"{"service":["web"],"event":["die"]}"#, &die).expect("it is wanted");
        assert_eq!((&report["status"], &report["scope"]), (&json!("die"), &json!("local")));
        assert_eq!(report["id"], container_id::container_id(TaskId(9)));
        assert_eq!(report["Actor"]["Attributes"]["com.docker.swarm.service.name"], "web");
        die.node = "n2".into();
        assert_eq!(filtered("", &die), None);
    }

    #[test]
    fn a_worker_reports_its_own_container_events_once() {
        let filters = Filters::default();
        let begun = event("container").at_ms;
        let listener = Subscription { filters, node: "n1".into(), after_index: 0, local_since_ms: begun };
        let hears = |action: &str, at_ms| {
            let action = action.to_owned();
            let node = "n1".to_owned();
            let event = pb::Event { action, node, at_ms, ..event("container") };
            Event::read(&event).is_some_and(|event| listener.wants(&event))
        };
        assert!(!hears("start", begun) && !hears("die", begun + 1), "the node has told that already");
        assert!(hears("start", begun - 1), "this is older than the client's request");
        assert!(hears("health_status: healthy", begun), "only managers tell this");
    }

    #[test]
    fn only_matching_events_of_docker_types_are_sent() {
        assert!(filtered(r#"{"label":["name=web"],"scope":["swarm"]}"#, &event("service")).is_some());
        for no in [r#"{"service":["db"]}"#, r#"{"event":["create"]}"#, r#"{"volume":["data"]}"#] {
            assert_eq!(filtered(no, &event("service")), None, "{no}");
        }
        assert!(filtered("", &event("task")).is_none() && filtered("", &event("swarm")).is_none());
        assert_eq!(filtered("", &pb::Event { index: 16, ..event("service") }), None);
    }
}
