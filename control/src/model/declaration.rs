//! Records which apply set (a group of objects deployed together, such as a stack) owns an object.

use crate::ids::NodeId;
use std::collections::BTreeSet;

/// The label that holds the stack's name. Docker's tools use it to find the objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The label of a one-off container that names the service from which it was derived.
pub const ONE_OFF_SERVICE_LABEL: &str = "rswarm.one-off.service";
/// The label of a one-off container that names the stack of its service.
pub const ONE_OFF_STACK_LABEL: &str = "rswarm.one-off.stack";

/// The stack that the labels of a service or a container name, also for a one-off container.
pub fn stack_label(labels: &super::Labels) -> Option<&String> {
    labels.get(STACK_LABEL).or_else(|| labels.get(ONE_OFF_STACK_LABEL))
}

declare! {
    /// The apply set through which an object was last declared. An object belongs to one owner at most.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Declaration [level 6] [wire Declaration] {
        /// The name of the apply set that owns the object, such as a stack name.
        pub owner: String,
        /// Where the object's current definition came from, for display: a file or a commit.
        pub origin: String,
        /// The service fields that the apply set declares. All other fields are unmanaged, and keep the values that
        /// users set.
        pub fields: BTreeSet<String>,
        /// Whether the apply set no longer declares the object. Such an object is removed once nothing uses it.
        pub abandoned: bool,
        /// Set for a service that `rswarm up` has deployed.
        pub compose: Option<ComposeProject> [level 7],
    }
}

declare! {
    /// Marks services that use Docker Compose semantics: replicas share their volumes, and anonymous volumes persist
    /// when a task is replaced.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ComposeProject [level 7] [wire ComposeProject] {
        /// The node on which the project was deployed, where `~` and `${PWD}` were expanded.
        pub node: Option<NodeId>,
        /// The host paths to create, if missing, when a task that mounts them is first placed.
        pub create_paths: BTreeSet<String>,
        /// Incremented to give a service new anonymous volumes. In an apply set, any nonzero value requests new ones.
        pub anonymous_generation: u32,
    }
}

impl Declaration {
    /// Whether an object with this declaration waits for its removal.
    pub(crate) fn is_abandoned(declaration: Option<&Self>) -> bool {
        declaration.is_some_and(|declaration| declaration.abandoned)
    }

    /// Whether the object belongs to `owner`, and that owner's apply set still declares it.
    pub fn is_owned_by(&self, owner: &str) -> bool {
        self.owner == owner && !self.abandoned
    }
}
