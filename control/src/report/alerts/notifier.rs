//! Starts, escalates and resolves the alerts of one receiver.

use super::hash;
use super::observation::{Observation, grouping_kind, may_recur, should_notify};
use super::retry::{Backoff, DeliveryError};
use crate::model::{AlertEvent, AlertOutbox, AlertReceiver};
use crate::report::problems::Kind;
use crate::state::State;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a problem must last before its alert starts.
const START_DELAY: Duration = Duration::from_secs(5);
/// How long a problem must last before its alert fires, for problems that normal deployments and drains cause
/// temporarily.
const TRANSIENT_START_DELAY: Duration = Duration::from_secs(30);
/// How long a problem must be absent before its alert resolves.
const RESOLVE_DELAY: Duration = Duration::from_secs(10);
/// When an alert event is due, other events that are due within this window are batched with it.
const GROUP_WINDOW: Duration = Duration::from_secs(3);
/// Minimum interval between requests to a webhook. Slack accepts one message per second.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Limits on firing alerts, per kind and in total. Further problems are summarized in one alert per kind.
const FIRING_PER_KIND_MAX: usize = 100;
const FIRING_MAX: usize = 400;
/// No new alert fires while this many events are queued. Together with the limits on firing alerts, this keeps a
/// receiver's state small enough for one Raft log entry.
pub(super) const QUEUE_MAX: usize = 500;

/// The in-memory state of one alert receiver: debounce timers, delivered events and retry backoff.
#[derive(Clone, Debug, Default)]
pub struct Notifier {
    /// When each alert started waiting to fire or resolve, keyed by alert key and by whether the problem is present.
    pending: BTreeMap<(String, bool), Timestamp>,
    has_observed: bool,
    /// The IDs of the events that were delivered, but may still be in the stored queue.
    delivered: BTreeSet<String>,
    backoff: Backoff,
}

impl Notifier {
    /// Fires and resolves alerts in the outbox of `receiver`, which is a copy of the stored receiver. The caller
    /// persists the copy; it is safe for that to fail.
    pub fn update(
        &mut self,
        state: &State,
        receiver: &mut AlertReceiver,
        observed: &Observation,
        seed: u64,
        now: Timestamp,
    ) {
        if receiver.spec.webhook.is_none() {
            *self = Self::default();
            return;
        }
        let changes = alert_transitions(state, receiver, observed, now);
        let outbox = &mut receiver.outbox;
        self.delivered =
            outbox.queue.iter().map(AlertEvent::id).filter(|id| self.delivered.contains(id)).collect();
        outbox.queue.retain(|event| !self.delivered.contains(&event.id()));
        self.backoff.report(receiver.spec.webhook.as_ref(), &mut outbox.error);

        let before = std::mem::take(&mut self.pending);
        let mut timed = Vec::new();
        for (key, event) in changes {
            let timer = (key.clone(), event.is_some());
            // On the first observation, count the delay from the problem's start, so that a leader change does not
            // restart it.
            let start = event.as_ref().filter(|_| !self.has_observed).map_or(now, |it| it.started_at);
            let since = before.get(&timer).map_or(start, |since| now.min(*since));
            self.pending.insert(timer, since);
            timed.push((since.after(delay(event.as_ref())), since, key, event));
        }
        self.has_observed = true;
        let is_full = outbox.queue.len() >= QUEUE_MAX;
        timed.retain(|(due_at, .., event)| {
            *due_at <= now.after(GROUP_WINDOW) && !(is_full && event.is_some())
        });
        if timed.iter().any(|(due_at, ..)| *due_at <= now) {
            for (_, since, key, event) in timed {
                match event {
                    Some(event) => fire(outbox, key, event, seed),
                    None => resolve(outbox, &key, since),
                }
            }
        }
    }

    /// Whether an alert is waiting to fire or resolve, in which case the caller should poll for problems more often.
    pub fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The events of a stored receiver that are to be sent now. The caller sends the first few, and calls
    /// [`Self::record`].
    pub fn due<'a>(&mut self, receiver: &'a AlertReceiver, now: Timestamp) -> Option<&'a [AlertEvent]> {
        let queue = &receiver.outbox.queue;
        let first = queue.iter().position(|event| !self.delivered.contains(&event.id()))?;
        self.backoff.try_start(receiver.spec.webhook.as_ref(), now).then(|| &queue[first..])
    }

    /// Records the result of sending these events.
    pub fn record(&mut self, sent: &[AlertEvent], result: Result<(), DeliveryError>, now: Timestamp) {
        if result.is_ok() {
            self.delivered.extend(sent.iter().map(AlertEvent::id));
        }
        self.backoff.finish(result, SEND_INTERVAL, now);
    }
}

fn delay(event: Option<&AlertEvent>) -> Duration {
    match event.map(|it| Kind::of(&it.kind)) {
        None => RESOLVE_DELAY,
        Some(Some(Kind::Unhealthy | Kind::Route | Kind::Certificate | Kind::Drain)) => TRANSIENT_START_DELAY,
        Some(_) => START_DELAY,
    }
}

/// Returns the alerts to fire or escalate, most severe first, followed by the alerts to resolve, whose event is `None`.
fn alert_transitions(
    state: &State,
    receiver: &AlertReceiver,
    observed: &Observation,
    now: Timestamp,
) -> Vec<(String, Option<AlertEvent>)> {
    let firing = &receiver.outbox.firing;
    let is_worse = |key: &String, new: &AlertEvent| {
        firing.get(key).is_none_or(|old| new.severity < old.severity || new.count > old.count)
    };
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    firing.values().for_each(|it| *counts.entry(grouping_kind(&it.kind)).or_default() += 1);
    let mut candidates = Vec::from_iter(observed.candidates.iter().filter(|(key, it)| is_worse(key, it)));
    candidates.sort_by_key(|(_, it)| (it.severity, Kind::of(&it.kind)));

    let mut changes = Vec::new();
    let mut total = firing.len();
    let mut overflow: BTreeMap<String, Vec<&AlertEvent>> = BTreeMap::new();
    for (key, event) in candidates {
        let kind = grouping_kind(&event.kind);
        let is_new = !firing.contains_key(key);
        let count = counts.entry(kind).or_default();
        let should_notify = should_notify(state, receiver, event, now);
        if is_new && (*count >= FIRING_PER_KIND_MAX || total >= FIRING_MAX) {
            overflow.entry(kind.to_owned()).or_default().extend(should_notify.then_some(event));
        } else if should_notify {
            *count += usize::from(is_new);
            total += usize::from(is_new);
            changes.push((key.clone(), Some(event.clone())));
        }
    }
    for (key, events) in &overflow {
        changes.extend(summarize(events).filter(|it| is_worse(key, it)).map(|it| (key.clone(), Some(it))));
    }
    let is_gone = |key: &String| !observed.candidates.contains_key(key) && !overflow.contains_key(key);
    let resolved = firing.iter().filter(|(key, event)| is_gone(key) && !may_recur(state, key, event, now));
    changes.extend(resolved.map(|(key, _)| (key.clone(), None)));
    changes
}

fn summarize(events: &[&AlertEvent]) -> Option<AlertEvent> {
    let worst = events.first()?;
    Some(AlertEvent {
        kind: worst.kind.clone(),
        severity: worst.severity,
        object_type: "cluster".into(),
        message: format!("further objects with a {} problem: {}", worst.kind, events.len()),
        command: "rswarm status".into(),
        started_at: worst.started_at,
        ..AlertEvent::default()
    })
}

fn fire(outbox: &mut AlertOutbox, key: String, event: AlertEvent, seed: u64) {
    if outbox.queue.len() >= QUEUE_MAX {
        return;
    }
    let event = match outbox.firing.get(&key) {
        Some(old) => AlertEvent {
            alert: old.alert,
            sequence: old.sequence.saturating_add(1),
            severity: old.severity.min(event.severity),
            count: old.count.max(event.count),
            started_at: old.started_at,
            ..event
        },
        None => AlertEvent { alert: hash(seed, key.bytes()), sequence: 1, ..event },
    };
    outbox.queue.push(event.clone());
    outbox.firing.insert(key, event);
}

fn resolve(outbox: &mut AlertOutbox, key: &str, at: Timestamp) {
    let resolved = |old: AlertEvent| AlertEvent {
        sequence: old.sequence.saturating_add(1),
        resolved_at: Some(at),
        ..old
    };
    outbox.queue.extend(outbox.firing.remove(key).map(resolved));
}
