//! A service's priority and disruption budget.

/// The priority of a service that sets none.
pub const PRIORITY_DEFAULT: u32 = 100;
/// Priorities above this need a cluster admin.
pub const PRIORITY_CRITICAL: u32 = 900;
/// The highest priority.
pub const PRIORITY_MAX: u32 = 1000;

declare! {
    /// How a service competes with others for resources. Changing it restarts nothing.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Scheduling [level 7] [wire Scheduling] [json "Scheduling"] {
        /// Tasks with a higher priority are placed first.
        pub priority: u32 [json always "Priority"],
        /// Whether a task that fits nowhere may preempt tasks with a lower priority.
        pub preempts: bool [json always "Preempt"],
        /// The disruption budget: preemption and drains stop no serving task while this many tasks are unavailable. 0
        /// means unset.
        pub max_disrupted: u32 [json "MaxDisrupted"],
    }
}

impl Default for Scheduling {
    fn default() -> Self {
        Self { priority: PRIORITY_DEFAULT, preempts: true, max_disrupted: 0 }
    }
}
