//! Implements watch requests by comparing the objects before and after each log entry. Events never pile up: a client that
//! falls behind the states that the manager keeps gets 410, and lists again.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::read::{self, Query};
use crate::response::{self, Response};
use crate::store;
use bytes::Bytes;
use rswarm_client::Client;
use rswarm_control::rules::access::View;
use rswarm_kubernetes::object::{Object, ObjectKey};
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

const TIMEOUT_SECONDS_MAX: u64 = 3_600;
/// After an update that took longer than this, a watch pauses for as long, so that it uses at most half a core.
const SLOW_UPDATE: Duration = Duration::from_millis(20);

/// The objects last sent to the client, by key and UID. They are kept as JSON text, which uses far less memory than
/// parsed values.
type SentObjects = BTreeMap<(ObjectKey, String), String>;

struct Watch {
    query: Query,
    client: Client,
    events: mpsc::Sender<Bytes>,
    /// The `resourceVersion` (Raft log index) to watch from; `None` to send all current objects first.
    start: Option<u64>,
    marks_initial_events: bool,
    allows_bookmarks: bool,
    deadline: Instant,
}

pub(crate) async fn serve(call: &Call, resource: &'static Resource) -> Result<Response> {
    let view = call.view().await?;
    let marks_initial_events = call.flag("sendInitialEvents");
    let start = call.number("resourceVersion")?.filter(|index| *index != 0);
    let start = start.or(call.param("sendInitialEvents").map(|_| view.applied_index()));
    let seconds = call.number("timeoutSeconds")?.filter(|it| (1..TIMEOUT_SECONDS_MAX).contains(it));
    let (events, receiver) = mpsc::channel(16);
    let watch = Watch {
        query: Query::new(call, resource)?,
        client: call.client.clone(),
        events,
        start: start.filter(|_| !marks_initial_events),
        marks_initial_events,
        allows_bookmarks: call.flag("allowWatchBookmarks"),
        deadline: Instant::now() + Duration::from_secs(seconds.unwrap_or(TIMEOUT_SECONDS_MAX)),
    };
    tokio::spawn(async move {
        let result = tokio::select! {
            () = watch.events.closed() => return,
            result = watch.follow(view) => result,
        };
        if let Err(error) = result {
            watch.send("ERROR", &error.to_json()).await;
        }
    });
    Ok(response::stream(response::JSON, ReceiverStream::new(receiver)))
}

impl Watch {
    async fn follow(&self, mut view: View) -> Result<()> {
        if let Some(start) = self.start.filter(|start| *start != view.applied_index()) {
            view = store::view_at(&self.client, start).await?;
        }
        let mut sent = SentObjects::new();
        let initial = diff(&mut sent, self.query.select(&view).await?)?;
        self.send_changes(initial.into_iter().filter(|_| self.start.is_none()).collect()).await;
        if self.marks_initial_events {
            self.send_bookmark(&view, json!({"k8s.io/initial-events-end": "true"})).await;
        }
        while Instant::now() < self.deadline
            && let Ok(next) =
                timeout_at(self.deadline, store::view_after(&self.client, view.applied_index())).await
        {
            let next = next?;
            if next.applied_index() == view.applied_index() {
                continue;
            }
            let started_at = Instant::now();
            let mut changes = self.find_changes(&mut sent, &view, &next).await?;
            let effort = started_at.elapsed();
            view = next;

            // client-go's informers ignore an event that does not change the `resourceVersion`.
            changes.iter_mut().for_each(|(_, object)| read::set_version(&mut object.0, view.applied_index()));
            self.send_changes(changes).await;
            if effort > SLOW_UPDATE {
                sleep(effort).await;
            }
        }
        if self.allows_bookmarks {
            self.send_bookmark(&view, json!({})).await;
        }
        Ok(())
    }

    async fn find_changes(
        &self,
        sent: &mut SentObjects,
        before: &View,
        after: &View,
    ) -> Result<Vec<(&'static str, Object)>> {
        let namespace = self.query.target.namespace.as_deref();
        let Some(names) = status::changed_objects(before, after, self.query.resource, namespace) else {
            return diff(sent, self.query.select(after).await?);
        };
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let is_named = |key: &ObjectKey| {
            names.iter().any(|(namespace, name)| key.name == *name && key.namespace == *namespace)
        };
        let mut affected: SentObjects = sent.extract_if(.., |(key, _), _| is_named(key)).collect();
        let changes = diff(&mut affected, self.query.select_named(after, names).await?);
        sent.extend(affected);
        changes
    }

    async fn send_changes(&self, changes: Vec<(&'static str, Object)>) {
        for (kind, object) in changes {
            self.send(kind, &self.query.render(object)).await;
        }
    }

    async fn send_bookmark(&self, view: &View, annotations: Value) {
        let metadata =
            json!({"resourceVersion": view.applied_index().to_string(), "annotations": annotations});
        self.send("BOOKMARK", &self.query.render_empty(metadata)).await;
    }

    async fn send(&self, kind: &str, object: &Value) {
        // Ignore send errors: the watch task stops when it sees that the client has disconnected.
        let _ = self.events.send(format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n").into()).await;
    }
}

/// Returns the watch events from `sent` to `objects`, and updates `sent`. Deletions come first, because a new object
/// can reuse a deleted one's name.
fn diff(sent: &mut SentObjects, objects: Vec<Object>) -> Result<Vec<(&'static str, Object)>> {
    let mut previous = std::mem::take(sent);
    let mut changes = Vec::new();
    for object in objects {
        let key = (object.key(), object.at("metadata.uid").text().to_owned());
        let text = object.0.to_string();
        match previous.remove(&key) {
            None => changes.push(Ok(("ADDED", object))),
            Some(old) if old != text => changes.push(Ok(("MODIFIED", object))),
            Some(_) => {}
        }
        sent.insert(key, text);
    }
    let deleted = |text: String| Ok(("DELETED", Object(text.parse().map_err(ApiError::internal)?)));
    previous.into_values().map(deleted).chain(changes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_sent_and_a_replaced_object_is_deleted_first() {
        let mut sent = SentObjects::new();
        for (uid, status, expected) in
            [("1", 1, "ADDED"), ("1", 1, ""), ("1", 2, "MODIFIED"), ("2", 2, "DELETED ADDED")]
        {
            let object = Object(json!({"metadata": {"name": "db-0", "uid": uid}, "status": status}));
            let events = diff(&mut sent, vec![object]).expect("events");
            assert_eq!(Vec::from_iter(events.iter().map(|it| it.0)).join(" "), expected);
        }
    }
}
