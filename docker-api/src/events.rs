//! The events of the cluster and of this node's containers, with Docker's names.

use crate::event::{Event, OBJECTS};
use crate::event_feed::News;
use crate::event_merge::{self, Line};
use crate::masked::masked;
use crate::moment::{moment, now_ms};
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

/// The events of containers that their own node tells.
const TOLD_HERE: [&str; 2] = ["start", "die"];

/// Events that may wait for a slow client.
const AHEAD: usize = 64;
/// The clock of the leader, which dates the events, may be this far behind.
const CLOCKS_DIFFER_MS: u64 = 60_000;

/// The pause before a worker asks for the cluster's events again, when its manager has gone.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// The events that a client wants.
#[derive(Clone)]
struct Listener {
    filters: Filters,
    /// This node. Events of other nodes' containers are left out, because clients would look for the containers here.
    node: String,
    /// The index of the last entry of the log whose events the client does not want.
    after: u64,
    /// The time from which this node itself tells when its containers start and end, so that the managers need not.
    told_here_ms: u64,
}

/// The entry and the time of the last event that a stream has brought.
#[derive(Clone, Copy, Default)]
struct Reached {
    index: u64,
    at_ms: u64,
}

type Sender = mpsc::Sender<Line>;

pub(crate) async fn follow(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &FILTERS)?;
    let mut client = api.client().await?;
    let status = client.brief_status().await?;
    let earlier_ms = now_ms().saturating_sub(CLOCKS_DIFFER_MS);
    let (since_ms, after) = match call.query("since") {
        // A worker has no log, so only the time tells which events are new.
        "" if status.applied == 0 => (now_ms(), 0),
        "" => (earlier_ms, status.applied),
        since => (moment(since)?, 0),
    };
    let until_ms = moment(call.query("until"))?;
    let mut listener = Listener { filters, node: status.node_id.clone(), after, told_here_ms: u64::MAX };
    let (sender, receiver) = mpsc::channel(AHEAD);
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
        // A worker knows its own containers without the managers, and sooner.
        let own = client.containers.watch_containers(pb::WatchContainersRequest { until_ms }).await?;
        tokio::spawn(tell(listener.clone(), own.into_inner(), sender.clone()));
        let listener = Listener { told_here_ms: now_ms(), ..listener };
        let request = pb::EventsRequest { since_ms, until_ms, follow: true };
        tokio::spawn(tell_of_cluster(listener, client, request, sender));
    } else if after == 0 || until_ms != 0 {
        tokio::spawn(tell(listener, events(client, since_ms, until_ms).await?, sender));
    } else {
        let feed = api.events.join(events(client.clone(), since_ms, 0)).await?;
        // All that the others have heard before is older than this.
        listener.after = client.brief_status().await?.applied;
        tokio::spawn(share(listener, feed, client, sender));
    }
    Ok(Reply::stream("application/json", receiver))
}

/// The cluster's events from one time to another, or without end.
async fn events(
    mut client: Client,
    since_ms: u64,
    until_ms: u64,
) -> Result<Streaming<pb::EventBatch>, Failure> {
    let request = pb::EventsRequest { since_ms, until_ms, follow: true };
    Ok(client.events.events(request).await?.into_inner())
}

/// Sends events that other clients hear as well. A client that is too slow for them goes on alone from where it is.
async fn share(mut listener: Listener, mut feed: broadcast::Receiver<News>, client: Client, sender: Sender) {
    let (mut last, mut last_ms) = (listener.after, now_ms());
    loop {
        let news = tokio::select! {
            () = sender.closed() => return,
            news = feed.recv() => news,
        };
        match news {
            Ok(News::Events(events)) => {
                if !listener.tell(&events, &sender).await {
                    return;
                }
                if let Some(event) = events.last() {
                    (last, last_ms) = (event.index, event.at_ms);
                }
            }
            Ok(News::Broken(words)) => return broken(&words, &sender).await,
            Err(RecvError::Closed) => return,
            Err(RecvError::Lagged(_)) => break,
        }
    }
    drop(feed);
    listener.after = listener.after.max(last);
    match events(client, last_ms.saturating_sub(CLOCKS_DIFFER_MS), 0).await {
        Ok(events) => tell(listener, events, sender).await,
        Err(failure) => broken(&failure.words, &sender).await,
    }
}

/// Sends events until there are no more, or until the client disconnects.
async fn tell(listener: Listener, events: Streaming<pb::EventBatch>, sender: Sender) {
    if let Err(status) = listener.relay(events, &sender, &mut Reached::default()).await {
        broken(status.message(), &sender).await;
    }
}

/// Sends the events that a worker learns from managers. When one of them goes, another one continues.
async fn tell_of_cluster(
    mut listener: Listener,
    mut client: Client,
    mut request: pb::EventsRequest,
    sender: Sender,
) {
    let mut reached = Reached::default();
    loop {
        if let Ok(events) = client.events.events(masked(request)).await
            && let Err(status) = listener.relay(events.into_inner(), &sender, &mut reached).await
        {
            tracing::debug!(%status, "a manager tells no more events");
        }
        if request.until_ms != 0 && request.until_ms <= now_ms() {
            return;
        }
        listener.after = listener.after.max(reached.index);
        request.since_ms = request.since_ms.max(reached.at_ms);
        tokio::select! {
            () = sender.closed() => return,
            () = tokio::time::sleep(ASK_AGAIN) => {}
        }
    }
}

/// Lets an answer break off.
async fn broken(words: &str, sender: &Sender) {
    let _ = sender.send((u64::MAX, Err(io::Error::other(words.to_owned())))).await;
}

impl Listener {
    /// Sends the wanted events of a stream until it ends, or until the client disconnects.
    async fn relay(
        &self,
        mut events: Streaming<pb::EventBatch>,
        sender: &Sender,
        reached: &mut Reached,
    ) -> Result<(), Status> {
        loop {
            let batch = tokio::select! {
                () = sender.closed() => return Ok(()),
                batch = events.message() => batch?,
            };
            let Some(batch) = batch else { return Ok(()) };
            let events: Vec<Event> = batch.events.iter().filter_map(Event::read).collect();
            if !self.tell(&events, sender).await {
                return Ok(());
            }
            if let Some(last) = batch.events.last() {
                *reached = Reached { index: last.index, at_ms: last.at_ms };
            }
        }
    }

    /// Sends the events that the client wants. Returns whether it is still there.
    async fn tell(&self, events: &[Event], sender: &Sender) -> bool {
        for event in events.iter().filter(|event| self.wants(event)) {
            if sender.send((event.at_ms, Ok(event.line.clone()))).await.is_err() {
                return false;
            }
        }
        true
    }

    fn wants(&self, event: &Event) -> bool {
        if event.index <= self.after || event.node.as_ref().is_some_and(|node| *node != self.node) {
            return false;
        }
        let is_told_here = event.node.is_some() && TOLD_HERE.contains(&event.action.as_str());
        if is_told_here && event.at_ms >= self.told_here_ms {
            return false;
        }
        let (filters, attributes) = (&self.filters, &event.attributes);
        let name = attributes.get("name").map_or("", String::as_str);
        let is = |wanted: &str| event.id.starts_with(wanted) || name.starts_with(wanted);
        filters.passes("type", |wanted| wanted == event.kind)
            && filters.passes("event", |wanted| is_action(&event.action, wanted))
            && filters.passes("scope", |wanted| wanted == event.scope())
            && filters.passes("image", |image| {
                attributes.get("image").map_or(event.kind == "image" && is(image), |is| is.starts_with(image))
            })
            && ["daemon", "plugin"].iter().all(|kind| filters.values(kind).is_empty())
            && (event.kind == "volume" || filters.values("volume").is_empty())
            && OBJECTS.iter().all(|kind| filters.passes(kind, is))
            && filters.labels("label", attributes)
    }
}

/// Whether an event has the wanted action. `health_status` also matches `health_status: healthy`.
fn is_action(action: &str, wanted: &str) -> bool {
    action == wanted || action.split_once(':').is_some_and(|(kind, _)| kind == wanted)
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

    fn heard(filters: &str, event: &pb::Event) -> Option<Json> {
        let filters = Filters::read(filters, &FILTERS).expect("these are filters");
        let event = Event::read(event)?;
        let listener = Listener { filters, node: "n1".into(), after: 16, told_here_ms: u64::MAX };
        listener.wants(&event).then(|| serde_json::from_slice(&event.line).expect("a line of JSON"))
    }

    #[test]
    fn an_event_of_a_service_has_the_attributes_that_swarm_cronjob_reads() {
        let told = heard(r#"{"type":{"service":true}}"#, &event("service")).expect("it is wanted");
        assert_eq!(told["Actor"]["Attributes"], json!({ "name": "web", "updatestate.new": "completed" }));
        assert_eq!((&told["Type"], &told["scope"]), (&json!("service"), &json!("swarm")));
        assert_eq!(
            (&told["time"], &told["timeNano"]),
            (&json!(1_795_216_027), &json!(1_795_216_027_500_000_000_u64))
        );
    }

    #[test]
    fn containers_are_those_of_this_node() {
        let mut die = pb::Event {
            action: "die".into(),
            name: "web.1".into(),
            service: "s1".into(),
            node: "n1".into(),
            ..event("container")
        };
        let told = heard(r#"{"service":["web"],"event":["die"]}"#, &die).expect("it is wanted");
        assert_eq!((&told["status"], &told["scope"]), (&json!("die"), &json!("local")));
        assert_eq!(told["id"], container_id::container_id(TaskId(9)));
        assert_eq!(told["Actor"]["Attributes"]["com.docker.swarm.service.name"], "web");
        die.node = "n2".into();
        assert_eq!(heard("", &die), None);
    }

    #[test]
    fn a_worker_hears_of_its_own_containers_once() {
        let filters = Filters::default();
        let begun = event("container").at_ms;
        let listener = Listener { filters, node: "n1".into(), after: 0, told_here_ms: begun };
        let hears = |action: &str, at_ms| {
            let (action, node) = (action.to_owned(), "n1".to_owned());
            let event = pb::Event { action, node, at_ms, ..event("container") };
            Event::read(&event).is_some_and(|event| listener.wants(&event))
        };
        assert!(!hears("start", begun) && !hears("die", begun + 1), "the node has told that already");
        assert!(hears("start", begun - 1), "this is older than the client's request");
        assert!(hears("health_status: healthy", begun), "only managers tell this");
    }

    #[test]
    fn only_what_is_wanted_and_known_to_docker_is_told() {
        assert!(heard(r#"{"label":["name=web"],"scope":["swarm"]}"#, &event("service")).is_some());
        for no in [r#"{"service":["db"]}"#, r#"{"event":["create"]}"#, r#"{"volume":["data"]}"#] {
            assert_eq!(heard(no, &event("service")), None, "{no}");
        }
        assert!(heard("", &event("task")).is_none() && heard("", &event("swarm")).is_none());
        assert_eq!(heard("", &pb::Event { index: 16, ..event("service") }), None);
    }
}
