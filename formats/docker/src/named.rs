//! The names of the model's enum values, shared by Docker's JSON, Compose files and command-line options.

use rswarm_control::model::{
    Availability, EndpointMode, FailureAction, NodeStatus, OnNodeLoss, PlacementStrategy, PortMode, Protocol,
};
use rswarm_control::model::{RestartCondition, UpdateOrder, UpdateState};

/// An enum whose variants have user-facing string names.
pub trait Named: Copy + 'static {
    /// All values.
    const ALL: &'static [Self];

    /// The name of this value.
    fn name(self) -> &'static str;
}

macro_rules! named {
    ($($type:ident { $($value:ident = $name:literal),+ })+) => {$(
        impl Named for $type {
            const ALL: &'static [Self] = &[$(Self::$value),+];

            fn name(self) -> &'static str {
                match self { $(Self::$value => $name),+ }
            }
        }
    )+};
}

named! {
    Availability { Active = "active", Pause = "pause", Drain = "drain" }
    EndpointMode { Vip = "vip", Dnsrr = "dnsrr" }
    FailureAction { Pause = "pause", Continue = "continue", Rollback = "rollback" }
    PlacementStrategy { Spread = "spread", BinPack = "binpack" }
    NodeStatus { Unknown = "unknown", Ready = "ready", Suspect = "suspect", Down = "down", Left = "left" }
    OnNodeLoss { Replace = "replace", Fence = "fence", Wait = "wait" }
    PortMode { Ingress = "ingress", Host = "host" }
    Protocol { Tcp = "tcp", Udp = "udp" }
    RestartCondition { Any = "any", OnFailure = "on-failure", None = "none" }
    UpdateOrder { StopFirst = "stop-first", StartFirst = "start-first" }
    UpdateState {
        Updating = "updating", Paused = "paused", Completed = "completed",
        RollbackStarted = "rollback_started", RollbackPaused = "rollback_paused",
        RollbackCompleted = "rollback_completed"
    }
}
