//! A service's `RolloutStrategy`, which Docker does not have.

use crate::docker::fields::Fields;
use rswarm_control::model::{CanaryConfig, RolloutStrategy, SlotOrdering};

pub(super) fn parse_strategy(from: &mut Fields, key: &str) -> Option<RolloutStrategy> {
    Some(from.object(key, |from| RolloutStrategy {
        canary: from.has("Canary").then(|| from.object("Canary", parse_canary)),
        ordering: from.has("SlotOrdering").then(|| from.object("SlotOrdering", parse_ordering)),
        ..RolloutStrategy::default()
    }))
}

fn parse_canary(from: &mut Fields) -> CanaryConfig {
    CanaryConfig {
        weight: from.number("Weight").unwrap_or_default(),
        duration: from.duration("Duration").unwrap_or_default(),
        replicas: from.number("Replicas").unwrap_or_default(),
        blue_green: from.boolean("BlueGreen"),
    }
}

fn parse_ordering(from: &mut Fields) -> SlotOrdering {
    SlotOrdering {
        first_slot: from.number("SlotsFrom").unwrap_or(1),
        parallel: from.boolean("Parallel"),
        update_from_slot: from.number("UpdateFromSlot").unwrap_or_default(),
    }
}
