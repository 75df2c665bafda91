//! What a task learns only when it starts, as a Kubernetes pod does. None of it is in the task's spec, so a change of it
//! replaces no task.

use crate::model::{EnvVar, Service, Task, namespace_of};
use crate::state::State;

const LINK_VARIABLES_MAX: usize = 4096;

/// The variables that describe the Services of a task's namespace, if one of its containers asks for them.
pub(super) fn service_links<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = &'a EnvVar> {
    let is_wanted =
        task.is_live() && task.spec.containers.iter().any(|container| container.options.service_links);
    let manifests = is_wanted.then(|| state.manifests_in(namespace_of(&task.service_name)));
    manifests.into_iter().flatten().flat_map(|manifest| &manifest.service_links).take(LINK_VARIABLES_MAX)
}

pub(super) fn may_follow_tags(state: &State, task: &Task) -> bool {
    task.is_live()
        && state.service(task.service).and_then(|service| version_following_tags(service))
            == Some(task.spec_version)
}

/// The spec version whose new tasks look up their tags. An earlier version, or one that a rollback has restored, keeps its
/// digests, because the tag may name the very image that it has to outlast.
pub(crate) fn version_following_tags(service: &Service) -> Option<u64> {
    let follows = service.spec.task.containers.iter().any(|container| container.options.follows_tag);
    (follows && !service.current_record().cause.is_rollback()).then_some(service.spec_version)
}
