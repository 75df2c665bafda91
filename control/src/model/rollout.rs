//! Rollouts: the identity of a service's latest change, pending specs, and the outcome of releases.

use super::ServiceSpec;
use crate::time::Timestamp;

declare! {
    /// Identifies a rollout by the log entry that last changed a service's desired tasks.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Rollout [level 7] [wire Rollout, unless default] {
        /// The index of the log entry that started the rollout; 0 if it was written at a lower feature level.
        pub index: u64,
        /// The time of the log entry that started the rollout.
        pub at: Timestamp [wire at_ms],
        /// For a restart or a rotation, the `index` of the rollout whose version it continues; otherwise 0.
        pub continues: u64 [level 8],
    }
}

impl Rollout {
    /// The log entry that last gave the service's tasks another version. It supersedes all earlier commands.
    pub(crate) fn version_index(self) -> u64 {
        if self.continues == 0 { self.index } else { self.continues }
    }
}

declare! {
    /// A spec that a deployment has submitted, and that takes effect once its [dependencies](ServiceSpec::depends_on)
    /// are met and a one-shot's run has ended. Until then the service
    /// restarts, scales and fails over with its current spec.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct PendingSpec [level 7] [wire PendingSpec] {
        /// The spec.
        pub spec: ServiceSpec,
        /// The author of the deployment, as reported by the client.
        pub author: String,
        /// Whether tasks can start without their volume data if the spec's constraints exclude the node that holds it.
        pub abandons_data: bool,
        /// Why the spec cannot take effect although its dependencies are met; usually empty.
        pub rejection: String,
        /// The spec's [version](super::RevisionRecord::version), which `State::apply` assigns.
        pub version: u64 [level 8],
        /// Set if the spec comes from a rollback.
        pub reversal: Option<super::Reversal> [level 8],
        /// Whether the spec takes effect even while a one-shot service runs.
        pub interrupts: bool [level 8],
    }
}

declare! {
    /// The outcome of a release.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum ReleaseOutcome [level 7] [wire ReleaseOutcome] {
        /// The release's services are still being updated.
        InProgress = "in progress",
        /// All of the release's services ran or completed.
        Succeeded = "succeeded",
        /// A service failed. The latest release can still succeed, for example after a retry.
        Failed = "failed",
        /// A service was rolled back automatically.
        RolledBack = "rolled back",
        /// A service was changed again before the release had finished.
        Superseded = "superseded",
    }
}
