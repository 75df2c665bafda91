//! Finds the task and the container that a request names.

use crate::call::Call;
use crate::error::{ApiError, Result};
use rswarm_control::model::Task;
use rswarm_control::rules::access::View;
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use std::sync::Arc;

pub(super) fn namespace(call: &Call) -> &str {
    call.target.namespace.as_deref().unwrap_or_default()
}

/// The Pod or Node that the request names.
pub(super) fn find_object(call: &Call, state: &View, kind: &str) -> Result<Object> {
    let found =
        Resource::for_kind(kind).and_then(|it| status::get(state, it, namespace(call), &call.target.name));
    found.ok_or_else(|| ApiError::not_found(&call.target.plural, &call.target.name))
}

pub(super) fn find_task(call: &Call, state: &View) -> Result<Arc<Task>> {
    let task = status::find_task(state, namespace(call), &call.target.name);
    task.cloned().ok_or_else(|| ApiError::not_found("pods", &call.target.name))
}

/// The index of the container in the `container` parameter, or of the first.
pub(super) fn find_container(call: &Call, task: &Task) -> Result<usize> {
    let Some(name) = call.param("container").filter(|name| !name.is_empty()) else { return Ok(0) };
    let found =
        (0..task.spec.containers.len()).find(|index| status::container_name(&task.spec, *index) == name);
    found.ok_or_else(|| {
        ApiError::bad_request(format!("container {name:?} is not valid for pod {}", call.target.name))
    })
}

/// A container's name in calls to the daemon.
pub(super) fn container_reference(task: &Task, index: usize) -> String {
    match index {
        0 => task.id.to_string(),
        _ => format!("{}:{}", task.id, task.spec.containers[index].name),
    }
}
