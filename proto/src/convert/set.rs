//! The results of applying an apply set, such as a stack.

use super::{OnWire, choices};
use crate::v1::apply_set_response;
use rswarm_control::admission::{Done, Outcome};

choices! {
    Done = apply_set_response::Done { Created, Updated, Unchanged, Removed, Leaving }
}

impl From<&Outcome> for apply_set_response::Object {
    fn from(outcome: &Outcome) -> Self {
        let Outcome { kind, name, id, done } = outcome;
        Self {
            kind: (*kind).to_owned(),
            id: id.clone(),
            name: name.clone(),
            done: done.to_wire(),
            version: 0,
            revision: 0,
        }
    }
}
