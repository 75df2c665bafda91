//! The dependencies that a sync's hooks and waves leave on workloads.

use rswarm_control::model::DeclaredSet;
use rswarm_control::state::State;

/// The name of a service's dependencies in an apply set.
pub(crate) const DEPENDENCIES_FIELD: &str = "depends-on";

/// Keeps an edit of a synced workload from waiting for one that was deleted, such as a finished hook.
pub(super) fn forget_deleted_hooks(state: &State, set: &mut DeclaredSet) {
    let exists = |name: &String| state.service_by_name(name).is_some();
    for declared in &mut set.services {
        declared.spec.depends_on.retain(|name, _| exists(name));
        declared.spec.optional_dependencies.retain(exists);
        declared.fields.insert(DEPENDENCIES_FIELD.into());
    }
}
