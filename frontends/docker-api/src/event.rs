//! Converts rswarm events to the Docker API's event format.

use crate::containers::swarm_labels;
use bytes::Bytes;
use rswarm_formats::docker::container_id;
use rswarm_proto::v1 as pb;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// The object types that can be used as event filters. A filter for one type can also match events of other types.
pub(crate) const OBJECT_TYPES: [&str; 7] =
    ["service", "node", "secret", "config", "network", "container", "volume"];

/// An event in Docker's form.
pub(crate) struct Event {
    /// The index of the Raft log entry that caused the event.
    pub(crate) index: u64,
    pub(crate) at_ms: u64,
    pub(crate) kind: String,
    pub(crate) action: String,
    pub(crate) id: String,
    /// For container events, the ID of the node that runs the container.
    pub(crate) node: Option<String>,
    pub(crate) attributes: BTreeMap<String, String>,
    /// The serialized line that is sent to clients.
    pub(crate) line: Bytes,
}

impl Event {
    /// Converts an event. Object types that Docker lacks are skipped, because clients reject unknown types.
    pub(crate) fn read(event: &pb::Event) -> Option<Self> {
        let kind = event.r#type.as_str();
        // Keep only node-local volume and image events, because cluster-level volume events use different actions than
        // Docker's.
        let is_local = event.index == u64::MAX;
        if !(OBJECT_TYPES.contains(&kind) || kind == "image")
            || matches!(kind, "volume" | "image") && !is_local
        {
            return None;
        }
        let is_container = kind == "container";
        let id = if is_container { container_id::from_task_id_text(&event.id) } else { event.id.clone() };
        let mut read = Self {
            index: event.index,
            at_ms: event.at_ms,
            kind: kind.to_owned(),
            action: event.action.clone(),
            id,
            node: is_container.then(|| event.node.clone()),
            attributes: attributes(event),
            line: Bytes::new(),
        };
        read.line = format!("{}\n", read.json()).into();
        Some(read)
    }

    /// Returns Docker's event scope: `local` for this node, or `swarm` for the cluster.
    pub(crate) fn scope(&self) -> &'static str {
        if self.node.is_some() || matches!(self.kind.as_str(), "image" | "volume") {
            "local"
        } else {
            "swarm"
        }
    }

    fn json(&self) -> Json {
        let mut rendered = json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": { "ID": self.id, "Attributes": self.attributes },
            "scope": self.scope(),
            "time": self.at_ms / 1000,
            "timeNano": self.at_ms.saturating_mul(1_000_000),
        });
        if self.node.is_some() {
            rendered["status"] = json!(self.action);
            rendered["id"] = json!(self.id);
            rendered["from"] = json!(self.attributes.get("image"));
        }
        rendered
    }
}

/// The attributes under Docker's names. For a container, they include the labels that identify its task.
fn attributes(event: &pb::Event) -> BTreeMap<String, String> {
    let pairs = event.attributes.iter().map(|attribute| (attribute.name.clone(), attribute.value.clone()));
    let mut attributes: BTreeMap<String, String> = pairs.collect();
    if event.service.is_empty() && event.r#type != "container" {
        attributes.insert("name".into(), event.name.clone());
        return attributes;
    }
    attributes.extend(swarm_labels(&event.node, &event.service, &event.name, &event.id));
    attributes.insert("name".into(), format!("{}.{}", event.name, event.id));
    attributes
}
