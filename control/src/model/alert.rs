//! Alert receivers, their delivery state, and alert silences.

use super::SecretString;
use crate::time::Timestamp;
use std::collections::BTreeMap;

declare! {
    /// The severity of a problem. The worst sorts first.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Severity [level 7] [wire Severity] {
        /// A service or the cluster does not work at all.
        Outage = "outage",
        /// A service or the cluster works less well than it should, or with less redundancy.
        Degraded = "degraded",
        /// Nothing is affected yet, or the running tasks differ from the spec.
        #[default]
        Warning = "warning",
    }
}

declare! {
    /// A destination for alerts.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct AlertReceiver [level 7] [wire AlertReceiver] {
        /// The name. Receivers belong to no namespace.
        pub name: String,
        /// Index of the log entry that last changed the receiver.
        pub version: u64,
        /// Distinguishes the receiver from deleted receivers that had the same name.
        pub id: u64,
        /// The settings.
        pub spec: ReceiverSpec,
        /// The receiver's alerts.
        pub outbox: AlertOutbox,
        /// The error from requesting the heartbeat URL; empty if the requests succeed.
        pub heartbeat_error: String,
    }
}

declare! {
    /// The settings of a receiver. No client can read its URLs.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ReceiverSpec [level 7] [wire ReceiverSpec] {
        /// The URL that alerts are posted to.
        pub webhook: Option<SecretString>,
        /// The format that the webhook expects.
        pub format: WebhookFormat,
        /// The lowest severity for which alerts are sent.
        pub min_severity: Severity,
        /// The URL that the leader requests periodically.
        pub heartbeat: Option<SecretString>,
    }
}

declare! {
    /// The format of a webhook's requests.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum WebhookFormat [level 7] [wire WebhookFormat] {
        /// rswarm's own JSON.
        #[default]
        Json = "json",
        /// A Slack incoming webhook.
        Slack = "slack",
        /// A Discord webhook.
        Discord = "discord",
        /// An ntfy topic.
        Ntfy = "ntfy",
        /// A webhook of a Microsoft Teams workflow.
        Teams = "teams" [level 8],
    }
}

declare! {
    /// A transactional outbox: an event is stored before it is sent, and removed once the receiver has accepted it.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct AlertOutbox [level 7] [wire AlertOutbox] {
        /// The latest event of each unresolved alert, by the key of its problem.
        pub firing: BTreeMap<String, AlertEvent>,
        /// The events that have yet to be delivered, oldest first.
        pub queue: Vec<AlertEvent>,
        /// The error from delivering alerts; empty if deliveries succeed.
        pub error: String,
    }
}

declare! {
    /// The start, escalation or resolution of an alert. An alert covers one object's problems of one kind.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct AlertEvent [level 7] [wire AlertEvent] {
        /// The alert's ID. A problem that recurs after being resolved gets a new ID.
        pub alert: u64,
        /// The event's number within its alert, from 1.
        pub sequence: u32,
        /// The kind of problem that the alert covers.
        pub kind: String,
        /// The worst severity so far.
        pub severity: Severity,
        /// The peak number of problems that the alert has covered.
        pub count: u32,
        /// The type of the object, such as `service`.
        pub object_type: String,
        /// The affected object's namespace-qualified name; empty for the cluster.
        pub object: String,
        /// The object's namespace, if it has one.
        pub namespace: String,
        /// The description, on one line.
        pub message: String,
        /// The command that shows details.
        pub command: String,
        /// When the problem began.
        pub started_at: Timestamp [wire started_at_ms],
        /// When the problem disappeared.
        pub resolved_at: Option<Timestamp> [wire resolved_at_ms],
    }
}

declare! {
    /// Suppresses new alerts until it expires. An empty matcher field matches everything.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct AlertSilence [level 7] [wire AlertSilence] {
        /// The ID.
        pub id: String,
        /// Matches the objects of this namespace.
        pub namespace: String,
        /// Matches the objects with this namespace-qualified name.
        pub object: String,
        /// Matches problems of this kind.
        pub kind: String,
        /// When the silence expires.
        pub until: Timestamp [wire until_ms],
        /// The reason for the silence.
        pub comment: String,
    }
}

impl AlertReceiver {
    /// Returns a copy with only the name and the errors, which `rswarm status` needs.
    pub(crate) fn redacted(&self) -> Self {
        let outbox = AlertOutbox { error: self.outbox.error.clone(), ..AlertOutbox::default() };
        Self {
            name: self.name.clone(),
            outbox,
            heartbeat_error: self.heartbeat_error.clone(),
            ..Self::default()
        }
    }
}

impl AlertEvent {
    /// The deduplication ID, which is the same in every delivery of this event.
    pub fn id(&self) -> String {
        format!("{:016x}-{}", self.alert, self.sequence)
    }
}

impl AlertSilence {
    /// The namespace in which a caller needs a role to see or change the silence.
    pub fn scope(&self) -> &str {
        if self.namespace.is_empty() { super::ALL_NAMESPACES } else { &self.namespace }
    }
}
