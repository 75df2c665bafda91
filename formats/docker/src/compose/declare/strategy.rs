//! `x-canary` and `x-order`: a service's rollout strategy.

use super::{Applied, Cursor, Key, parse_object};
use crate::short::{parse_canary_replicas, parse_canary_weight};
use rswarm_control::model::{CanaryConfig, RolloutStrategy, SlotOrdering};

const CANARY_KEYS: &[Key<CanaryConfig>] = &[
    ("duration", Applied(|from, into| into.duration = from.duration().unwrap_or_default()), ""),
    (
        "replicas",
        Applied(|from, into| {
            (into.replicas, into.blue_green) = from.parse_with(parse_canary_replicas).unwrap_or_default()
        }),
        "",
    ),
    (
        "weight",
        Applied(|from, into| into.weight = from.parse_with(parse_canary_weight).unwrap_or_default()),
        "",
    ),
];

const ORDER_KEYS: &[Key<SlotOrdering>] = &[
    ("mode", Applied(parse_mode), ""),
    ("slots_from", Applied(|from, into| into.first_slot = from.number().unwrap_or(1)), ""),
    ("update_from_slot", Applied(|from, into| into.update_from_slot = from.number().unwrap_or_default()), ""),
];

pub(super) fn parse_strategy(service: &Cursor<'_>) -> Option<RolloutStrategy> {
    let mut strategy = RolloutStrategy::default();
    if let Some(from) = service.get("x-canary") {
        match from.get("weight") {
            Some(_) => parse_object(&from, &[CANARY_KEYS], strategy.canary.get_or_insert_default()),
            None => from.reject("a canary needs a weight, as in `x-canary: {weight: 10%, duration: 5m}`"),
        }
    }
    if let Some(from) = service.get("x-order") {
        let ordering = strategy.ordering.get_or_insert_default();
        if from.is_map() { parse_object(&from, &[ORDER_KEYS], ordering) } else { parse_mode(&from, ordering) }
    }
    (strategy != RolloutStrategy::default()).then_some(strategy)
}

fn parse_mode(from: &Cursor<'_>, into: &mut SlotOrdering) {
    into.parallel = from.parse_one_of(&[("slots", false), ("parallel", true)]).unwrap_or_default();
}
