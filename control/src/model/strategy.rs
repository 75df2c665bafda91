//! Rollout strategies: canaries and ordered slots. Both keep running a stable revision beside the current one.

use super::{FailureAction, Revision, Service, ServiceSpec, Slot};
use crate::time::Timestamp;
use std::ops::Range;
use std::time::Duration;

declare! {
    /// How a service's tasks are rolled out, beyond its update config.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct RolloutStrategy [level 7] [wire RolloutStrategy] [json "RolloutStrategy"] {
        /// The canary settings for every update that changes the task spec.
        pub canary: Option<CanaryConfig> [json "Canary"],
        /// The order of the slots, for an ordered service.
        pub ordering: Option<SlotOrdering> [json "SlotOrdering"],
        /// The options of one update, which the service does not store.
        pub once: UpdateOptions [json elsewhere],
    }
}

declare! {
    /// Options that apply to a single update, and are not stored in the service.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct UpdateOptions [level 7] [wire UpdateOptions, unless default] {
        /// The settings of a canary for this update, or new settings for the canary in progress.
        pub canary: Option<CanaryConfig>,
        /// Whether to use no canary, even if the service has one.
        pub skips_canary: bool,
        /// Whether added slots start with empty volumes.
        pub resets_volumes: bool,
    }
}

declare! {
    /// The settings of a canary.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct CanaryConfig [level 7] [wire CanaryConfig] [json "CanaryConfig"] {
        /// The canary's share of the traffic, in percent.
        pub weight: u32 [json always "Weight"],
        /// How long the canary must pass before it is promoted; zero for manual promotion.
        pub duration: Duration [wire duration_ns] [json "Duration"],
        /// The number of canary tasks; 0 derives it from the weight.
        pub replicas: u32 [json "Replicas"],
        /// Whether every slot gets a canary task, and promotion switches all traffic at once.
        pub blue_green: bool [json "BlueGreen"],
    }
}

impl CanaryConfig {
    /// The highest weight. The analysis needs stable traffic to compare with.
    pub const WEIGHT_MAX: u32 = 99;

    /// The number of canary tasks in a service with this many slots.
    pub fn task_count(&self, slots: usize) -> usize {
        match self.replicas {
            _ if self.blue_green => slots,
            0 => (slots * self.weight as usize).div_ceil(100).max(1).min(slots),
            replicas => slots.min(replicas as usize),
        }
    }
}

declare! {
    /// The settings of an ordered service, whose slots are numbered without gaps and updated from the highest down.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct SlotOrdering [level 7, and Self::feature_level_for_first_slot] [wire SlotOrdering] [json "SlotOrdering"] {
        /// The lowest slot number.
        pub first_slot: u32 [json always "SlotsFrom"],
        /// Whether scaling adds and removes slots without waiting for others.
        pub parallel: bool [json "Parallel"],
        /// Slots below this number keep their revision during updates, like a StatefulSet's `partition`.
        pub update_from_slot: u32 [json "UpdateFromSlot"],
    }
}

/// The feature level from which the slots of an ordered service can begin above 1.
const LATER_SLOTS_LEVEL: u32 = 8;

impl SlotOrdering {
    /// The limit of a StatefulSet's `ordinals.start`.
    pub const FIRST_SLOT_MAX: u32 = i32::MAX as u32;

    fn feature_level_for_first_slot(&self) -> u32 {
        if self.first_slot > 1 { LATER_SLOTS_LEVEL } else { 0 }
    }
}

impl Default for SlotOrdering {
    fn default() -> Self {
        Self { first_slot: 1, parallel: false, update_from_slot: 0 }
    }
}

declare! {
    /// The earlier revision from which tasks are still created. It stays in [`Service::previous`].
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct StableRevision [level 7] [wire StableRevision] [json "StableRevision"] {
        /// The revision's number.
        pub revision: u64 [json always "Revision"],
        /// The version of the stable revision's task spec.
        pub spec_version: u64 [json elsewhere],
    }
}

declare! {
    /// The status of a canary. Its tasks are those with the service's current spec version.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Canary [level 7] [wire Canary] [json "Canary"] {
        /// The settings in effect.
        pub config: CanaryConfig [json flat],
        /// The phase.
        pub phase: CanaryPhase [json always "Phase"],
        /// When all canary tasks first became ready. The canary's `duration` is measured from this time.
        pub ready_at: Option<Timestamp> [wire ready_at_ms] [json "ReadyAt"],
        /// Incremented whenever this status changes, so that decisions based on an older status can be rejected as
        /// stale.
        pub sequence: u64 [json elsewhere],
    }
}

impl Canary {
    /// When the canary is promoted if it passes; `None` before it is ready, and for manual promotion.
    pub fn due_at(&self) -> Option<Timestamp> {
        self.ready_at.filter(|_| !self.config.duration.is_zero()).map(|at| at.after(self.config.duration))
    }
}

declare! {
    /// The phase of a canary.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum CanaryPhase [level 7] [wire CanaryPhase] {
        /// Some canary tasks are not ready yet.
        Starting = "starting",
        /// The canary is compared with the stable revision.
        Analyzing = "analyzing",
        /// The canary's duration has elapsed without enough data for a verdict. The analysis continues.
        Inconclusive = "inconclusive",
        /// A blue/green rollout was promoted, and the old tasks are kept for a rollback.
        Standby = "standby",
        /// The canary was promoted, and the remaining tasks are replaced by an ordinary rolling update.
        Promoted = "promoted",
    }
}

/// How a service's traffic is divided between two revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrafficSplit {
    /// The spec version of the tasks that get `percent`. All other tasks share the rest.
    pub spec_version: u64,
    /// The share of traffic for the tasks with `spec_version`, from 0 to 100.
    pub percent: u8,
}

impl ServiceSpec {
    /// The order of the slots, for an ordered service.
    pub fn ordering(&self) -> Option<SlotOrdering> {
        self.strategy?.ordering
    }

    /// The numbers of the first `count` slots.
    pub fn slot_numbers(&self, count: u32) -> Range<u32> {
        let first = self.ordering().unwrap_or_default().first_slot;
        first..first.saturating_add(count)
    }

    /// Whether updates skip the lowest slots because `update_from_slot` is set.
    pub(crate) fn is_partitioned(&self) -> bool {
        self.ordering().is_some_and(|it| it.update_from_slot > it.first_slot)
    }

    /// Returns the spec without its one-time update options, which is the form that a service stores.
    pub(crate) fn without_update_options(&self) -> Self {
        let strategy = self.strategy.map(|it| RolloutStrategy { once: UpdateOptions::default(), ..it });
        Self { strategy: strategy.filter(|it| *it != RolloutStrategy::default()), ..self.clone() }
    }
}

impl Service {
    /// The order of the slots, for an ordered service.
    pub fn ordering(&self) -> Option<SlotOrdering> {
        self.spec.ordering()
    }

    /// The canary of the latest update, in any phase.
    pub fn canary(&self) -> Option<Canary> {
        self.update_status.as_ref()?.canary
    }

    /// The canary, while it is neither promoted nor rolled back.
    pub fn active_canary(&self) -> Option<Canary> {
        self.canary().filter(|canary| canary.phase < CanaryPhase::Standby)
    }

    /// How traffic is divided, while two revisions run side by side.
    pub fn traffic_split(&self) -> Option<TrafficSplit> {
        let canary = self.canary().filter(|canary| canary.phase != CanaryPhase::Promoted)?;
        let percent = if canary.phase == CanaryPhase::Standby { 100 } else { canary.config.weight.min(100) };
        Some(TrafficSplit { spec_version: self.spec_version, percent: percent as u8 })
    }

    /// Whether replacement tasks are created from the stable revision in slots that an update has not reached yet.
    pub(crate) fn falls_back_to_stable_revision(&self) -> bool {
        let update = &self.spec.update;
        self.spec.task.restart.in_place
            && !update.on_delete
            && (update.failure_action != FailureAction::Continue || self.is_update_suspended())
    }

    /// Whether the spec [pauses](super::UpdateConfig::paused) its own rollout.
    pub fn is_update_suspended(&self) -> bool {
        self.active_update_config().paused
    }

    /// The earlier revision that stays in use during a canary, an ordered update, or an update of a service with
    /// in-place restarts.
    pub fn stable(&self) -> Option<StableRevision> {
        self.update_status.as_ref()?.stable
    }

    /// The record of the [stable](Self::stable) revision.
    pub fn stable_revision(&self) -> Option<&Revision> {
        self.earlier_revision(self.stable()?.revision)
    }

    /// The earlier revision with this number, if it is retained.
    pub(crate) fn earlier_revision(&self, number: u64) -> Option<&Revision> {
        self.previous.iter().find(|it| it.number == number)
    }

    /// The spec from which tasks with this spec version can be created.
    pub(crate) fn spec_for_version(&self, spec_version: u64) -> Option<&ServiceSpec> {
        if spec_version == self.spec_version {
            return Some(&self.spec);
        }
        Some(&self.revision_for_version(spec_version)?.spec)
    }

    /// The earlier revision from which tasks with this spec version can be created. Below feature level 8, which records
    /// the spec version of each, that is only the stable one.
    pub(crate) fn revision_for_version(&self, spec_version: u64) -> Option<&Revision> {
        if self.stable().is_some_and(|stable| stable.spec_version == spec_version) {
            return self.stable_revision();
        }
        let has_version =
            |revision: &&Revision| revision.record.is_some_and(|record| record.spec_version == spec_version);
        self.previous.iter().rfind(has_version)
    }

    /// The service as it would be with the task spec of its stable revision.
    pub(crate) fn at_stable_revision(&self) -> Option<Self> {
        let spec_version = self.stable()?.spec_version;
        let task = self.stable_revision()?.spec.task.clone();
        let mut service = Self { spec_version, ..self.clone() };
        service.spec.task = task;
        Some(service)
    }

    /// Whether `--update-from-slot` keeps this slot on an earlier revision.
    pub fn keeps_slot_on_old_revision(&self, slot: Slot) -> bool {
        self.ordering().is_some_and(|it| slot < Slot::Replica(it.update_from_slot)) && self.stable().is_some()
    }
}
