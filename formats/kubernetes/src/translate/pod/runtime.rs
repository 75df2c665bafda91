//! Decides whether a pod gets the [runtime](level::POD_RUNTIME) that resolves values when it starts and gives it one address.
//! A workload keeps the form in which its template was deployed, because another task spec would replace its pods.

use super::Context;
use crate::names::{revision_hash, service_name, template_hash_of};
use crate::object::Field;
use rswarm_control::admission::OwnedObjects;
use rswarm_control::level;
use rswarm_control::model::{TaskSpec, qualify};

/// The form of a workload's task spec.
#[derive(Clone, Copy)]
pub(super) enum Runtime<'a> {
    Current,
    /// That of 0.2.0, with the deployed tasks if the template is theirs.
    Legacy(Option<&'a TaskSpec>),
}

impl<'a> Runtime<'a> {
    pub(super) fn select(context: &Context<'a>, template: &Field<'_>) -> Self {
        let state = context.state;
        let name = qualify(context.namespace, &service_name(template.object.name()));
        let deployed = OwnedObjects::declared_spec(state, &name).map(|spec| &*spec.task).filter(|task| {
            template_hash_of(task)
                .is_some_and(|hash| context.follows_services || hash == revision_hash(state, template))
        });
        match deployed {
            Some(task) if task.containers.iter().any(|container| container.options.one_address) => {
                Self::Current
            }
            None if state.all_nodes_support(level::POD_RUNTIME) => Self::Current,
            task => Self::Legacy(task),
        }
    }

    pub(super) fn is_current(self) -> bool {
        matches!(self, Self::Current)
    }
}
