//! Protobuf conversions for the per-object results of deploying a stack or other apply set.

use super::{OnWire, choices};
use crate::v1::apply_set_response;
use rswarm_control::admission::{Done, ObjectOutcome};

choices! {
    Done = apply_set_response::Done { Created, Updated, Unchanged, Removed, Leaving }
}

impl From<&ObjectOutcome> for apply_set_response::Object {
    fn from(outcome: &ObjectOutcome) -> Self {
        let ObjectOutcome { kind, name, id, change } = outcome;
        Self {
            kind: (*kind).to_owned(),
            id: id.clone(),
            name: name.clone(),
            done: change.to_wire(),
            version: 0,
            revision: 0,
        }
    }
}
