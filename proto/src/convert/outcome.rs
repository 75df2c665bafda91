//! The typed form of what a write did to a Kubernetes object, which is a word on the wire.

use crate::v1::write_objects_response::Outcome;
use rswarm_control::model::Done;

impl Outcome {
    /// The `change` of an object that a request deletes, but that did not exist.
    pub const ABSENT: &str = "absent";

    /// What was done to the object. `None` if it was absent, or if a newer daemon sent a word that is unknown here.
    pub fn done(&self) -> Option<Done> {
        Done::of(&self.change)
    }

    /// Whether there was nothing to delete.
    pub fn was_absent(&self) -> bool {
        self.change == Self::ABSENT
    }
}
