//! Reports alert receivers to which alerts or heartbeats cannot be delivered.

use super::{Kind, ObjectType, Problem, Severity, Subject};
use crate::state::State;

pub(super) fn delivery_problems(state: &State) -> impl Iterator<Item = Problem> {
    state.alert_receivers().flat_map(|receiver| {
        let name = &receiver.name;
        let errors = [
            (ObjectType::Receiver, Severity::Degraded, "alerts", &receiver.outbox.error),
            (ObjectType::Heartbeat, Severity::Warning, "heartbeats", &receiver.heartbeat_error),
        ];
        errors.into_iter().filter(|it| !it.3.is_empty()).map(move |(object, severity, what, error)| Problem {
            severity,
            kind: Kind::Alert,
            subject: Subject::Other(object, name.clone()),
            since: None,
            message: format!("{what} do not reach receiver {name}: {error}"),
            command: format!("rswarm alert test {name}"),
        })
    })
}
