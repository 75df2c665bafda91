//! Keeps an update from stopping a service's last serving task while another slot is about to serve. The parallelism
//! alone does not: it counts only replaced slots, and not those that a scale-up has added.

use super::super::slots::Slots;
use super::{OutdatedSlot, awaits_first_start, is_updating};
use crate::model::{Desired, Service, Slot, Task};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The slots that serve or soon will, during one step of an update.
pub(super) struct Spares {
    serving_slots: usize,
    has_starting_slot: bool,
}

impl Spares {
    /// `None` outside of an update, and if its parallelism allows stopping all slots at once.
    pub(super) fn count(
        state: &State,
        service: &Service,
        slots: &Slots,
        stalled: &BTreeSet<Slot>,
    ) -> Option<Self> {
        let parallelism = service.active_update_config().parallelism as usize;
        if !is_updating(service) || !(1..slots.len()).contains(&parallelism) {
            return None;
        }
        let serves = |task: &Arc<Task>| task.is_serving() && task.is_wanted() && !state.is_lost(task);
        let is_prepared = |task: &Arc<Task>| task.is_live() && task.desired == Desired::Ready;
        let keeps_serving =
            |tasks: &&Vec<Arc<Task>>| tasks.iter().any(serves) && !tasks.iter().any(is_prepared);
        Some(Self {
            serving_slots: slots.values().filter(keeps_serving).count(),
            has_starting_slot: awaits_first_start(state, slots, stalled),
        })
    }

    /// Whether a serving slot must wait, because it is the last one.
    pub(super) fn are_exhausted(&self) -> bool {
        self.serving_slots <= 1 && self.has_starting_slot
    }

    /// Records that a slot's tasks were stopped for a new one.
    pub(super) fn record_replacement(&mut self, slot: &OutdatedSlot) {
        self.serving_slots = self.serving_slots.saturating_sub(usize::from(slot.is_serving()));
        self.has_starting_slot = true;
    }
}
