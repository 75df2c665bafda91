//! Autoscaling policies and the replica counts that result. Both are stored beside the service's spec, so scaling
//! creates no revision and a rollback leaves the count alone.

use super::{Mode, Service};
use crate::time::Timestamp;
use std::fmt;
use std::time::Duration;

declare! {
    /// How a service's replica count follows its load.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AutoscalePolicy [level 7] [wire AutoscalePolicy] [json "AutoscalePolicy"] {
        /// The minimum replica count. With 0, an idle service stops until its next request.
        pub min: u32 [json always "Min"],
        /// The maximum replica count.
        pub max: u32 [json always "Max"],
        /// The CPU target as specified, or 0; see [`Self::cpu_target`].
        pub cpu_percent: u32 [json "CPUPercent"],
        /// The target for the average memory usage of a task; 0 for none.
        pub memory_bytes: u64 [level 8] [json "MemoryBytes"],
        /// The target rate of gateway requests per second for each task; 0 for none.
        pub rps: u32 [json "RPS"],
        /// The time after readiness during which a task's CPU usage is ignored.
        pub warmup: Duration [wire warmup_ns] [json always "Warmup"],
        /// The stabilization window.
        pub scale_down_delay: Duration [wire scale_down_delay_ns] [json always "ScaleDownDelay"],
        /// The time without requests before scaling to zero.
        pub idle_timeout: Duration [wire idle_timeout_ns] [json always "IdleTimeout"],
        /// How long a request waits for the first task.
        pub wake_timeout: Duration [wire wake_timeout_ns] [json always "WakeTimeout"],
        /// Temporary minimums, such as `Mon-Fri 08:00-18:00 Europe/Berlin min=6`.
        pub schedules: Vec<String> [json "Schedules"],
    }
}

impl Default for AutoscalePolicy {
    fn default() -> Self {
        Self {
            min: 1,
            max: 1,
            cpu_percent: 0,
            memory_bytes: 0,
            rps: 0,
            warmup: Duration::from_secs(30),
            scale_down_delay: Duration::from_secs(300),
            idle_timeout: Duration::from_secs(300),
            wake_timeout: Duration::from_secs(30),
            schedules: Vec::new(),
        }
    }
}

impl AutoscalePolicy {
    /// The CPU target in effect, in percent of a task's reservation, else its limit, else one core.
    pub fn cpu_target(&self) -> Option<u32> {
        match self.cpu_percent {
            0 => (self.rps == 0 && self.memory_bytes == 0).then_some(70),
            percent => Some(percent),
        }
    }

    /// Whether autoscaling stays active after a user manually scales the service to `replicas`.
    pub fn accepts(&self, replicas: u32) -> bool {
        (self.min.max(1)..=self.max).contains(&replicas)
    }
}

impl fmt::Display for AutoscalePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {} replicas", self.min, self.max)?;
        if let Some(percent) = self.cpu_target() {
            write!(f, ", CPU target {percent}%")?;
        }
        if self.memory_bytes != 0 {
            write!(f, ", memory target {} MiB", self.memory_bytes.div_ceil(1 << 20))?;
        }
        if self.rps != 0 {
            write!(f, ", {} requests/s per task", self.rps)?;
        }
        self.schedules.iter().try_for_each(|schedule| write!(f, "; {schedule}"))
    }
}

declare! {
    /// A service's autoscaling policy and its current replica count.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Autoscale [level 7] [wire Autoscale] [json "Autoscale"] {
        /// The policy.
        pub policy: AutoscalePolicy [json flat],
        /// The current replica count, which overrides the count in the service's spec.
        pub replicas: u32 [json always "Replicas"],
        /// Whether autoscaling is suspended because a user set a replica count outside the policy's
        /// [range](AutoscalePolicy::accepts).
        pub is_suspended: bool [json always "Suspended"],
        /// Whether the policy comes from the service's stack, in which case redeploying the stack without it removes
        /// it.
        pub is_declared: bool [json elsewhere],
        /// The last [`Self::DECISIONS_MAX`] decisions, oldest first.
        pub decisions: Vec<ScaleDecision> [json elsewhere],
    }
}

impl Autoscale {
    /// Number of decisions that are kept.
    pub const DECISIONS_MAX: usize = 50;
}

declare! {
    /// A change of an autoscaled service's replica count.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ScaleDecision [level 7] [wire ScaleDecision] {
        /// When the count changed.
        pub at: Timestamp [wire at_ms],
        /// The previous replica count.
        pub from: u32,
        /// The new replica count.
        pub to: u32,
        /// The human-readable reason.
        pub reason: String,
        /// Who set the count manually; `None` if the autoscaler did.
        pub author: Option<String>,
    }
}

impl Service {
    /// The mode with the replica count that applies now.
    pub fn effective_mode(&self) -> Mode {
        self.mode_with_replicas(|it| it.replicas)
    }

    /// The service mode with the highest replica count that the service can reach without a user's action.
    pub fn peak_mode(&self) -> Mode {
        self.mode_with_replicas(|it| if it.is_suspended { it.replicas } else { it.policy.max })
    }

    /// How long a request that finds no task waits for one; `None` if it fails at once.
    pub fn wake_timeout(&self) -> Option<Duration> {
        let autoscale = self.autoscale.as_ref()?;
        (autoscale.policy.min == 0 && !autoscale.is_suspended && !self.is_stopped())
            .then_some(autoscale.policy.wake_timeout)
    }

    /// Whether the autoscaler has stopped the service until its next request.
    pub fn is_idle(&self) -> bool {
        self.autoscale.as_ref().is_some_and(|it| it.replicas == 0 && !it.is_suspended)
    }

    /// The latest change of the count, if the service is autoscaled.
    pub fn last_scale_decision(&self) -> Option<&ScaleDecision> {
        self.autoscale.as_ref()?.decisions.last()
    }

    /// Whether an update to `replicas` is ignored for an autoscaled service, because it equals the autoscaler's current
    /// count or the spec's count.
    pub fn ignores_replicas(&self, replicas: u32) -> bool {
        self.autoscale
            .as_ref()
            .is_some_and(|it| it.replicas == replicas || self.spec.mode.replicas() == Some(replicas))
    }

    fn mode_with_replicas(&self, count: fn(&Autoscale) -> u32) -> Mode {
        match (&self.spec.mode, &self.autoscale) {
            (Mode::Replicated { .. }, Some(autoscale)) => Mode::Replicated { replicas: count(autoscale) },
            (mode, _) => mode.clone(),
        }
    }
}
