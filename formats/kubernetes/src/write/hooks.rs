//! The dependencies that a sync's hooks and waves leave on workloads.

use rswarm_control::model::DeclaredSet;
use rswarm_control::state::State;
use std::collections::BTreeSet;

/// The name of a service's dependencies in an apply set.
pub(crate) const DEPENDENCIES_FIELD: &str = "depends-on";

/// Keeps a set's workloads from waiting for one that is deleted, such as a finished hook. No manifest could end that wait.
/// `workloads` has the names of those that the namespace has after the write.
pub(super) fn forget_deleted_hooks(
    state: &State,
    workloads: &BTreeSet<String>,
    is_edit: bool,
    set: &mut DeclaredSet,
) {
    let exists = |name: &String| {
        state.service_by_name(name).is_some_and(|service| workloads.contains(name) || !service.has_manifest())
    };
    for declared in &mut set.services {
        if is_edit || !declared.spec.depends_on.keys().all(exists) {
            declared.spec.depends_on.retain(|name, _| exists(name));
            declared.spec.optional_dependencies.retain(exists);
            declared.fields.insert(DEPENDENCIES_FIELD.into());
        }
    }
}
