//! The state history of a task, which is used to explain its current state.

use super::{Desired, Observed};
use crate::time::Timestamp;

declare! {
    /// One change of a task's state. States only move forward, so a task has few; see [`Transition::MAX_PER_TASK`].
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Transition [level 1] [wire Transition] {
        /// The new state.
        pub to: Step [wire observed, desired],
        /// The time, by the clock of the leader that wrote the entry.
        pub at: Timestamp [wire at_ms],
        /// The index of the log entry.
        pub index: u64,
        /// The origin of the change.
        pub by: Actor [wire by_node],
        /// The human-readable reason; often empty. At most [`Transition::REASON_LEN_MAX`] characters.
        pub why: Box<str>,
    }
}

impl Transition {
    /// Maximum number of transitions stored per task. It is never reached, because task states only move forward.
    pub const MAX_PER_TASK: usize = 24;
    /// Maximum length of a reason. [`TaskStatus`](super::TaskStatus) has the whole error.
    pub const REASON_LEN_MAX: usize = 200;
}

declare! {
    /// A new state of a task.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Step [level 1] {
        /// The observed state changed.
        Observed(observed: Observed),
        /// The desired state changed.
        Desired(desired: Desired),
    }
}

declare! {
    /// The origin of a change of state.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Actor [level 1] {
        /// A decision of the managers.
        Managers,
        /// A report of the task's node.
        Node,
    }
}
