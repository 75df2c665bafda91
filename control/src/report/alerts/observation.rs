//! Turns problems into the candidates for alerts, and selects those that a receiver gets.

use crate::model::{AlertEvent, AlertReceiver, AlertSilence};
use crate::report::problems::{Kind, ObjectType, Problem, is_recovering};
use crate::state::State;
use crate::time::Timestamp;
use std::collections::BTreeMap;

const MESSAGE_BYTES_MAX: usize = 600;
const NAME_BYTES_MAX: usize = 320;

/// A snapshot of the cluster's current problems, as alert candidates.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// One alert event per problem kind and object, not yet assigned an ID. The keys stay the same when messages
    /// change.
    pub(super) candidates: BTreeMap<String, AlertEvent>,
}

impl Observation {
    /// Merges the problems that have the same kind and object.
    pub fn new(mut problems: Vec<Problem>, now: Timestamp) -> Self {
        problems.sort();
        let mut candidates = BTreeMap::new();
        for Problem { severity, kind, subject, since, message, command } in problems {
            let (object_type, object) = subject.object();
            let key = format!("{} {object_type} {object} {}", grouping_kind(kind.word()), subject.id());
            let event = candidates.entry(key).or_insert_with(|| AlertEvent {
                kind: kind.word().into(),
                severity,
                object_type: object_type.into(),
                object: one_line(object, NAME_BYTES_MAX),
                namespace: subject.namespace().into(),
                command: one_line(&command, NAME_BYTES_MAX),
                started_at: since.map_or(now, |since| since.min(now)),
                ..AlertEvent::default()
            });
            let separator = if event.count == 0 { "" } else { "; " };
            event.message = one_line(&format!("{}{separator}{message}", event.message), MESSAGE_BYTES_MAX);
            event.count += 1;
        }
        Self { candidates }
    }
}

/// Cuts a text to at most `bytes_max` bytes, including the ellipsis that marks the cut.
pub fn truncate(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = (0..=bytes_max.saturating_sub('…'.len_utf8())).rfind(|at| text.is_char_boundary(*at));
    format!("{}…", &text[..end.unwrap_or(0)])
}

fn one_line(text: &str, bytes_max: usize) -> String {
    truncate(text, bytes_max).replace(char::is_control, " ")
}

/// Returns the kind under which alerts are grouped. Unresponsive and lost nodes share one, so that marking a node as
/// down escalates its alert instead of starting another.
pub(super) fn grouping_kind(kind: &str) -> &str {
    if kind == Kind::NodeSilent.word() { Kind::NodeLost.word() } else { kind }
}

/// Whether an alert should keep firing after its problem has cleared, because the service's tasks may be about to fail
/// again.
pub(super) fn may_recur(state: &State, key: &str, event: &AlertEvent, now: Timestamp) -> bool {
    matches!(Kind::of(&event.kind), Some(Kind::CrashLoop | Kind::Unhealthy))
        && state.service_by_name(&event.object).is_some_and(|service| {
            key.ends_with(&service.id.to_string()) && is_recovering(state, service.id, now)
        })
}

/// Whether the receiver should get this alert: it is severe enough, not silenced, and not about the receiver itself.
pub(super) fn should_notify(
    state: &State,
    receiver: &AlertReceiver,
    event: &AlertEvent,
    now: Timestamp,
) -> bool {
    let is_own_failure = event.object_type == ObjectType::Receiver.word() && event.object == receiver.name;
    event.severity <= receiver.spec.min_severity
        && !is_own_failure
        && !state.alert_silences().any(|it| now < it.until && matches(it, event))
}

fn matches(silence: &AlertSilence, event: &AlertEvent) -> bool {
    ["", &event.namespace].contains(&silence.namespace.as_str())
        && ["", &event.object].contains(&silence.object.as_str())
        && ["", &event.kind, grouping_kind(&event.kind)].contains(&silence.kind.as_str())
}
