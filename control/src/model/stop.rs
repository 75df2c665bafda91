//! Services that `compose stop` has stopped. They keep their spec, slots, volumes and logs.

use super::Service;
use crate::time::Timestamp;

declare! {
    /// Why a service is [held](Service::held) although it may have run before.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Stop [level 8] [wire ServiceStop] {
        /// The index of the log entry that stopped the service.
        pub index: u64,
        /// Whether it was still waiting for its first start.
        pub was_new: bool,
        /// When a user started it again. It then waits only for its dependencies.
        pub resumed_at: Option<Timestamp> [wire resumed_at_ms],
    }
}

impl Service {
    /// Whether the service runs nothing until a user starts it.
    pub fn is_stopped(&self) -> bool {
        self.stop.is_some_and(|stop| stop.resumed_at.is_none())
    }

    /// Whether a user has started the service after a stop, and it still waits for its dependencies.
    pub(crate) fn is_resuming(&self) -> bool {
        self.held && self.stop.is_some_and(|stop| stop.resumed_at.is_some())
    }

    /// Whether the service has never had tasks, because it has been held since its creation.
    pub(crate) fn awaits_first_start(&self) -> bool {
        self.held && self.stop.is_none_or(|stop| stop.was_new)
    }

    /// Since when a held service has waited for its dependencies.
    pub(crate) fn held_since(&self) -> Timestamp {
        self.stop.and_then(|stop| stop.resumed_at).unwrap_or(self.spec_since)
    }
}
