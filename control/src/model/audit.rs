//! The records of the audit log.

use super::{Identity, IdentityKind};
use crate::time::WallTime;

declare! {
    /// Who did what, when and from where.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AuditRecord [level 7] [wire AuditRecord] {
        /// Increases with each record.
        pub sequence: u64,
        /// When the request was made, by the clock of the manager that served it.
        pub at: WallTime [wire at_ms],
        /// How the client was authenticated.
        pub kind: IdentityKind,
        /// The client's authenticated name.
        pub name: String,
        /// The name that a client of a socket gave for itself. It is unverified.
        pub claimed_name: String,
        /// See [`Identity::front_end`].
        pub front_end: String,
        /// See [`Identity::address`].
        pub address: String,
        /// What the client did, such as `service.update`.
        pub action: String,
        /// The namespace whose admins can read the record; empty if only cluster admins can.
        pub namespace: String,
        /// The name of the object, if there is one.
        pub object: String,
        /// Details of the action, or why it was denied.
        pub detail: String,
        /// Whether the request was denied.
        pub denied: bool,
        /// The number of requests aggregated into this record.
        pub count: u32,
    }
}

/// Maximum length of each text in a record, in characters.
const TEXT_CHARS_MAX: usize = 256;

impl AuditRecord {
    /// The record of one allowed request, without a time or a sequence number.
    pub fn new(identity: &Identity, action: &str, namespace: &str, object: &str) -> Self {
        Self {
            sequence: 0,
            at: WallTime::default(),
            kind: identity.kind,
            name: identity.name.clone(),
            claimed_name: String::new(),
            front_end: identity.front_end.clone(),
            address: identity.address.clone(),
            action: action.to_owned(),
            namespace: namespace.to_owned(),
            object: object.to_owned(),
            detail: String::new(),
            denied: false,
            count: 1,
        }
    }

    /// Truncates each string field and replaces its control characters, because the fields contain client input.
    #[must_use]
    pub fn sanitized(mut self) -> Self {
        let Self { name, claimed_name, front_end, address, action, namespace, object, detail, .. } =
            &mut self;
        for text in [name, claimed_name, front_end, address, action, namespace, object, detail] {
            *text = text.chars().take(TEXT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
        }
        self
    }
}
