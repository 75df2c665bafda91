//! Finds the objects that block the removal of a namespace.

use crate::model::namespace_of;
use crate::reconcile::volumes::list_volumes;
use crate::state::State;
use std::collections::BTreeSet;

const STOPPING_TASKS_KIND: &str = "stopping tasks of";
const VOLUME: &str = "volume";

/// The kinds and names of the objects that must be removed before their namespace can be.
pub fn remaining_objects(state: &State, name: &str) -> BTreeSet<(&'static str, String)> {
    let volumes = super::volume_names(state, name);
    let stopping = state.tasks().filter(|it| state.service(it.service).is_none());
    (state.services().map(|it| ("service", &it.spec.name)))
        .chain(stopping.map(|it| (STOPPING_TASKS_KIND, &it.service_name)))
        .chain(state.syncs().map(|it| ("sync", &it.name)))
        .chain(state.cron_jobs().map(|it| ("cron job", &it.name)))
        .chain(state.networks().filter(|it| !it.is_default()).map(|it| ("network", &it.name)))
        .chain(state.file_objects().map(|it| (it.kind.word(), &it.name)))
        .chain(state.backup_policies().map(|it| ("backup policy", &it.volume)))
        .chain(volumes.iter().map(|it| (VOLUME, it)))
        .filter(|(_, object)| namespace_of(object) == name)
        .map(|(kind, object)| (kind, object.clone()))
        .collect()
}

/// Describes the [remaining objects](remaining_objects) that do not go away by themselves; empty if there are none.
pub fn describe_removal_blockers(state: &State, name: &str) -> String {
    let mut objects = remaining_objects(state, name);
    for volume in list_volumes(state).into_iter().filter(|it| it.is_deleted()) {
        objects.remove(&(VOLUME, volume.name));
    }
    crate::rules::volume_use::list(
        objects
            .iter()
            .filter(|it| it.0 != STOPPING_TASKS_KIND)
            .map(|(kind, object)| format!("{kind} {object}")),
    )
}
