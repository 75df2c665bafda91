//! The audit log. A change and its audit record share one Raft log entry, so neither exists without the other. Records
//! of other requests pass through a [`Queue`] on the manager that serves them.

mod names;
mod queue;

pub use names::with_object_name;
pub use queue::Queue;

use crate::model::{ALL_NAMESPACES, AuditRecord, Identity};
use crate::rules::access::{Action, Caller};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The feature level that introduced the audit log.
pub const LEVEL: u32 = 7;

/// The record of one allowed request. `namespace` is empty if the request concerns the whole cluster.
pub fn record(identity: &Identity, action: &str, namespace: &str, object: &str) -> AuditRecord {
    AuditRecord::new(identity, action, namespace, object)
}

/// The records after sequence number `after` that `caller` may read, oldest first. Namespace admins cannot see the
/// records of a deleted namespace that had the same name.
pub fn readable<'a>(state: &'a State, caller: &Caller, after: u64) -> Vec<&'a Arc<AuditRecord>> {
    let mut created = BTreeSet::new();
    let mut records = state.audit_records_after(after);
    records.reverse();
    records.retain(|record| {
        let namespace = if record.namespace.is_empty() { ALL_NAMESPACES } else { &record.namespace };
        let is_current = caller.is_cluster_admin() || !created.contains(namespace);
        if record.action == "namespace.create" && !record.denied {
            created.insert(namespace.to_owned());
        }
        is_current && caller.sees_namespace(namespace) && caller.can(Action::ReadAudit, namespace)
    });
    records.reverse();
    records
}
