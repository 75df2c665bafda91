//! Names the objects of denied requests. Clients often send IDs, and a request can be denied before any lookup.

use crate::ids::{FileObjectId, NetworkId, NodeId, ServiceId, TaskId};
use crate::model::{AuditRecord, local_name, namespace_of};
use crate::state::State;

/// Replaces the ID in the record of a denied request with the object's name. An ID from outside the record's namespace
/// stays, because the denied client may be able to read that namespace's records.
pub fn with_object_name(state: &State, record: AuditRecord) -> AuditRecord {
    let Ok(ServiceId(id)) = local_name(&record.object).parse() else { return record };
    // The object of a failed login is a user name, whatever it looks like.
    if !record.denied || record.action.starts_with("auth.") {
        return record;
    }
    if let Some(node) = state.node(NodeId(id)) {
        return AuditRecord { object: node.hostname.clone(), ..record };
    }

    match qualified_name(state, id) {
        Some(name) if record.namespace.is_empty() || record.namespace == namespace_of(&name) => {
            AuditRecord { namespace: namespace_of(&name).to_owned(), object: name, ..record }
        }
        _ => record,
    }
}

/// Objects of all kinds draw their IDs from one sequence, so at most one matches.
fn qualified_name(state: &State, id: u64) -> Option<String> {
    let service = state.service(ServiceId(id)).map(|service| service.spec.name.clone());
    service
        .or_else(|| state.task(TaskId(id)).map(|task| task.name()))
        .or_else(|| state.network(NetworkId(id)).map(|network| network.name.clone()))
        .or_else(|| state.file_object(FileObjectId(id)).map(|file_object| file_object.name.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::access::Caller;
    use crate::testing::{spec, testbed};

    #[test]
    fn a_denial_names_no_object_of_another_namespace() {
        let mut testbed = testbed();
        let id = testbed.service(spec("web", 1)).to_string();
        let foreign = format!("blog/{id}");
        let cases: [([&str; 2], [&str; 2]); 4] = [
            (["default", &id], ["default", "web"]),
            (["", &id], ["default", "web"]),
            (["blog", &foreign], ["blog", &foreign]),
            (["default", "absent"], ["default", "absent"]),
        ];
        for ([namespace, object], expected) in cases {
            let record = AuditRecord::new(&Caller::root().identity, "service.update", namespace, object);
            let named = with_object_name(&testbed.state, AuditRecord { denied: true, ..record });
            assert_eq!([named.namespace, named.object], expected);
        }
    }
}
