//! Narrows down which objects can differ between two states, so that a watch need not list all of them for each log entry.

use super::pod_name;
use crate::resource::Resource;
use rswarm_control::model::namespace_of;
use rswarm_control::state::State;
use std::collections::BTreeSet;

/// The kinds whose objects are shown as they are stored.
const STORED_KINDS: [&str; 7] =
    ["ConfigMap", "Secret", "Lease", "NetworkPolicy", "LimitRange", "Role", "RoleBinding"];
/// Looking up more objects than this is slower than listing them.
const OBJECTS_MAX: usize = 16;

/// The namespaces and names of the objects of a kind that may have changed; `None` if any may have.
pub fn changed_objects(
    before: &State,
    after: &State,
    resource: &Resource,
    namespace: Option<&str>,
) -> Option<BTreeSet<(String, String)>> {
    let is_watched = |other: &str| namespace.is_none_or(|namespace| namespace == other);
    let mut manifests = before.changed_manifests(after).filter(|manifest| is_watched(&manifest.namespace));
    let mut changed = BTreeSet::new();
    if STORED_KINDS.contains(&resource.kind) {
        let own = manifests.filter(|manifest| manifest.kind == resource.kind);
        changed.extend(own.map(|manifest| (manifest.namespace.clone(), manifest.name.clone())));
        return Some(changed).filter(|changed| changed.len() <= OBJECTS_MAX);
    }
    if resource.kind != "Pod"
        || manifests.next().is_some()
        || before.has_other_nodes_or_services(after, namespace)
    {
        return None;
    }

    // Which task of a slot is shown as its pod depends on the others.
    for task in before.changed_tasks(after).filter(|task| is_watched(namespace_of(&task.service_name))) {
        for state in [before, after] {
            let pods = state.tasks_in_slot(task.service, task.slot).map(|task| pod_name(state, task));
            changed.extend(pods.map(|pod| (namespace_of(&task.service_name).to_owned(), pod)));
        }
        if changed.len() > OBJECTS_MAX {
            return None;
        }
    }
    Some(changed)
}
