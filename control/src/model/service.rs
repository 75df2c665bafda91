//! Services, as users specify them and as the cluster runs them.

use super::{Allow, ContainerSpec, Declaration, Dependencies, HttpRoute, Labels, Meta, TaskSpec};
use crate::ids::{ContentId, NetworkId, ServiceId, TaskId};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

declare! {
    /// A service: a number of equal tasks behind one name.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Service [level 1] [wire Service] {
        /// The service's id; never reused.
        pub id: ServiceId,
        /// Version and age.
        pub meta: Meta,
        /// The current spec.
        pub spec: ServiceSpec,
        /// The author of the current spec, as the client gave the name; for people.
        pub author: String,
        /// When the current spec was set.
        pub spec_since: Timestamp [wire spec_since_ms],
        /// Number of specs that the service has had, from 1.
        pub revision: u64,
        /// The last [`Service::PREVIOUS_MAX`] earlier specs, oldest first.
        pub previous: Vec<Revision>,
        /// Number of task specs that the service has had, from 1. With the service's id it identifies one, so
        /// that tasks of equal `spec_version` share it in memory and on disk.
        pub spec_version: u64,
        /// When the current task spec was set, or when the service stopped waiting for others if that was later;
        /// the run of a job begins then.
        pub version_since: Timestamp [wire version_since_ms],
        /// When the run of a job was stopped at its deadline.
        pub expired_at: Option<Timestamp> [wire expired_at_ms],
        /// The service's addresses and ports.
        pub endpoint: Endpoint,
        /// The status of the last or current update, if there was one.
        pub update_status: Option<UpdateStatus>,
        /// The rebalance of the service, while one is in progress.
        pub rebalance: Option<Rebalance> [level 3],
        /// The set to which the service belongs, if it belongs to one.
        pub declaration: Option<Declaration> [level 6],
        /// Whether the service is new and has no tasks yet, because it [waits](ServiceSpec::depends_on) for others.
        /// Once it has started, it never waits again.
        pub held: bool [level 6],
    }
}

declare! {
    /// A rebalance: the service's tasks move step by step to the nodes on which they would be placed now.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Rebalance [level 3] [wire Rebalance] {
        /// When the rebalance began.
        pub since: Timestamp [wire since_ms],
        /// The author of the request, as the client gave the name.
        pub author: String,
        /// Number of tasks that may still be moved, so that a rebalance ends even if placement rules contradict
        /// each other.
        pub left: u32,
        /// Whether the cluster began the rebalance by itself: it then moves one task at a time, and one service
        /// after another.
        pub gentle: bool,
        /// The tasks that are being moved now, with the reasons.
        pub moving: BTreeMap<TaskId, String>,
    }
}

impl Service {
    /// The first revision with this version of the task spec, as far as earlier specs are kept.
    pub fn revision_of(&self, spec_version: u64) -> Option<u64> {
        let (mut version, mut first, mut task) = (self.spec_version, self.revision, &self.spec.task);
        for earlier in self.previous.iter().rev() {
            if earlier.spec.task != *task {
                if version == spec_version {
                    break;
                }
                version = version.saturating_sub(1);
            }
            (first, task) = (earlier.number, &earlier.spec.task);
        }
        (version == spec_version).then_some(first)
    }

    /// Why a task is being moved to a better node, if it is.
    pub fn moved(&self, task: TaskId) -> Option<&str> {
        self.rebalance.as_ref()?.moving.get(&task).map(String::as_str)
    }

    /// Number of earlier specs that are kept.
    pub const PREVIOUS_MAX: usize = 10;

    /// The current settings for replacing tasks: those for updates, or for rollbacks during one.
    pub fn pace(&self) -> &UpdateConfig {
        match &self.update_status {
            Some(status) if status.state.is_rollback() => &self.spec.rollback,
            Some(_) | None => &self.spec.update,
        }
    }

    /// When the current run of a job is stopped, if it has begun and has a deadline.
    pub fn job_due(&self) -> Option<Timestamp> {
        let deadline = self.spec.mode.deadline();
        (!deadline.is_zero() && !self.held).then(|| self.version_since.after(deadline))
    }

    /// Whether the current spec has been rolled out completely.
    pub fn is_settled(&self) -> bool {
        self.update_status.as_ref().is_none_or(|status| status.state.is_complete())
    }

    /// The spec to which a failed update returns: the last one that was rolled out completely.
    pub fn last_good(&self) -> Option<&Revision> {
        let other = |revision: &&Revision| revision.spec.task != self.spec.task;
        let good = self.previous.iter().rev().filter(other).find(|revision| revision.settled);
        good.or_else(|| self.previous.iter().rev().find(other))
    }
}

declare! {
    /// An earlier spec of a service.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Revision [level 1] [wire Revision] {
        /// The spec's number, see [`Service::revision`].
        pub number: u64,
        /// The author of the spec, as the client gave the name.
        pub author: String,
        /// When the spec was set.
        pub since: Timestamp [wire since_ms],
        /// When it was replaced by its successor.
        pub replaced_at: Timestamp [wire replaced_at_ms],
        /// Whether the spec had been rolled out completely by then.
        pub settled: bool,
        /// The spec.
        pub spec: ServiceSpec,
    }
}

declare! {
    /// A service, as a user specifies it.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ServiceSpec [level 1] [wire ServiceSpec] [json "ServiceSpec"] {
        /// The service's name: a DNS label, unique among services.
        pub name: String [json always "Name"],
        /// Labels, for people and tools. Changing them restarts nothing.
        pub labels: Labels [json always "Labels"],
        /// The spec of each task.
        pub task: Arc<TaskSpec> [json always "TaskTemplate" from task_template],
        /// The number of tasks, and how they are distributed.
        pub mode: Mode [json always "Mode"],
        /// How tasks are replaced when `task` changes.
        pub update: UpdateConfig [json always "UpdateConfig"],
        /// How tasks are replaced when `task` returns to an earlier spec. The failure action here is never
        /// [`FailureAction::Rollback`].
        pub rollback: UpdateConfig [json always "RollbackConfig"],
        /// How the service is reached.
        pub endpoint: EndpointSpec [json always "EndpointSpec"],
        /// The services for which the first tasks of the service wait, when it is new.
        pub depends_on: Dependencies [level 6] [json "DependsOn"],
    }
}

impl ServiceSpec {
    /// Whether a container of the service has the content as a file.
    pub fn uses(&self, content: ContentId) -> bool {
        let mut files = self.task.containers.iter().flat_map(|container| container.profile.files());
        files.any(|(_, file)| file.content == content)
    }

    /// A replicated service whose tasks have this one container, with every default.
    pub fn new(name: impl Into<String>, replicas: u32, container: ContainerSpec) -> Self {
        Self {
            name: name.into(),
            labels: Labels::new(),
            mode: Mode::Replicated { replicas },
            task: Arc::new(TaskSpec { containers: vec![container], ..TaskSpec::default() }),
            update: UpdateConfig::default(),
            rollback: UpdateConfig::default(),
            endpoint: EndpointSpec::default(),
            depends_on: Dependencies::new(),
        }
    }
}

declare! {
    /// The number of a service's tasks, and how they are distributed.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types say it")]
    pub enum Mode [level 1] [wire Mode, kind: mode::Kind] {
        /// A fixed number of tasks, on any nodes.
        Replicated { replicas: u32 },
        /// One task on each suitable node.
        Global,
        /// A fixed number of tasks that run to completion, on any nodes.
        ReplicatedJob {
            /// Number of tasks that must complete successfully.
            completions: u32,
            /// Maximum number of tasks that run at the same time; 0 means all.
            max_concurrent: u32,
            /// Time after which a run is stopped; zero means no deadline.
            deadline: Duration [wire deadline_ns],
        },
        /// One task on each suitable node, which runs to completion.
        GlobalJob {
            /// Time after which a run is stopped and no further nodes take part; zero means no deadline.
            deadline: Duration [wire deadline_ns],
        },
    }
}

impl Mode {
    /// The number of tasks, or of completions for a job; `None` if it depends on the nodes.
    pub fn replicas(&self) -> Option<u32> {
        match self {
            Self::Replicated { replicas } => Some(*replicas),
            Self::ReplicatedJob { completions, .. } => Some(*completions),
            Self::Global | Self::GlobalJob { .. } => None,
        }
    }

    /// Changes the number of tasks or completions. Returns whether this mode has such a number.
    pub fn resize(&mut self, number: u32) -> bool {
        match self {
            Self::Replicated { replicas: current } | Self::ReplicatedJob { completions: current, .. } => {
                *current = number;
                true
            }
            Self::Global | Self::GlobalJob { .. } => false,
        }
    }

    /// Maximum number of tasks that may run at the same time.
    pub fn concurrency(&self) -> u32 {
        match self {
            Self::ReplicatedJob { completions, max_concurrent: 0, .. } => *completions,
            Self::ReplicatedJob { completions, max_concurrent, .. } => *max_concurrent.min(completions),
            Self::Replicated { .. } | Self::Global | Self::GlobalJob { .. } => u32::MAX,
        }
    }

    /// The deadline of a job's run; zero means none.
    pub fn deadline(&self) -> Duration {
        match self {
            Self::ReplicatedJob { deadline, .. } | Self::GlobalJob { deadline } => *deadline,
            Self::Replicated { .. } | Self::Global => Duration::ZERO,
        }
    }

    /// The mode's name for users.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Replicated { .. } => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob { .. } => "replicated-job",
            Self::GlobalJob { .. } => "global-job",
        }
    }

    /// Whether each slot belongs to a node.
    pub fn is_global(&self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob { .. })
    }

    /// Whether tasks run to completion, and are not replaced after that.
    pub fn is_job(&self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob { .. })
    }
}

declare! {
    /// The settings for replacing tasks by newer ones.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct UpdateConfig [level 1] [wire UpdateConfig, or default] [json "UpdateConfig"] {
        /// Number of slots replaced at a time; 0 means all.
        pub parallelism: u32 [json always "Parallelism"],
        /// Delay after one slot before the next is replaced.
        pub delay: Duration [wire delay_ns] [json "Delay"],
        /// The action when new tasks fail.
        pub failure_action: FailureAction [json always "FailureAction"],
        /// A new task that ends within this time has failed. The first slots of an update are observed for this
        /// long before any other is replaced, and so are the last before the update is complete.
        pub monitor: Duration [wire monitor_ns] [json always "Monitor"],
        /// Share of the replaced slots, in thousandths, that may fail before the failure action.
        pub max_failure_permille: u16 [max 1000] [json always "MaxFailureRatio" by ratio],
        /// Whether the old or the new task comes first.
        pub order: UpdateOrder [json always "Order"],
        /// Time without any slot starting to run after which the update is paused, or rolled back if that is its
        /// failure action; zero means no limit.
        pub progress_deadline: Duration [wire progress_deadline_ns] [json "ProgressDeadline"],
        /// Time that a new task must run before its slot counts as replaced.
        pub healthy_time: Duration [wire healthy_time_ns] [json "HealthyTime"],
    }
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            monitor: Duration::from_secs(5),
            order: UpdateOrder::StopFirst,
            failure_action: FailureAction::Pause,
            max_failure_permille: 0,
            progress_deadline: Duration::from_secs(600),
            healthy_time: Duration::ZERO,
        }
    }
}

impl UpdateConfig {
    /// Time after a new task has started to run before the next slot is replaced.
    pub fn rest(&self) -> Duration {
        self.delay.max(self.healthy_time)
    }
}

declare! {
    /// The order of an old task and its successor.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum UpdateOrder [level 1] [wire UpdateOrder] {
        /// The old task has ended before the new one starts.
        StopFirst,
        /// The new task runs before the old one is stopped.
        StartFirst,
    }
}

declare! {
    /// The action when an update fails.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum FailureAction [level 1] [wire FailureAction] {
        /// The update is paused.
        Pause,
        /// The update continues.
        Continue,
        /// The service returns to its earlier spec.
        Rollback,
    }
}

declare! {
    /// The status of an update.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct UpdateStatus [level 1] [wire UpdateStatus] [json "UpdateStatus"] {
        /// The update's state.
        pub state: UpdateState [json always "State"],
        /// When the update began.
        pub started_at: Timestamp [wire started_at_ms] [json always "StartedAt"],
        /// When the update was last resumed, or began. Earlier failures do not count.
        pub since: Timestamp [wire since_ms] [json elsewhere],
        /// When the update was completed, if it was.
        pub completed_at: Option<Timestamp> [wire completed_at_ms] [json "CompletedAt"],
        /// A message for people.
        pub message: String [json always "Message"],
        /// Whether the update is paused because it made no progress within its deadline.
        pub timed_out: bool [json "TimedOut"],
        /// The new task whose failure caused the pause or the automatic rollback.
        pub failed_task: Option<TaskId> [json "FailedTask"],
        /// Whether the cluster began this rollback by itself.
        pub automatic: bool [json elsewhere],
    }
}

declare! {
    /// The state of an update or a rollback.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum UpdateState [level 1] [wire UpdateState] {
        /// Some slots are still to be replaced.
        Updating = "updating",
        /// The update was paused by a failure or by a user, until it is resumed or the task spec changes.
        Paused = "paused",
        /// Every slot runs the current spec.
        Completed = "completed",
        /// Some slots still have to return to the earlier spec.
        RollbackStarted = "rolling back",
        /// The rollback was paused.
        RollbackPaused = "rollback paused",
        /// Every slot runs the earlier spec.
        RollbackCompleted = "rolled back",
    }
}

impl UpdateState {
    /// Whether slots are being replaced.
    pub fn is_moving(self) -> bool {
        matches!(self, Self::Updating | Self::RollbackStarted)
    }

    /// Whether it is paused.
    pub fn is_paused(self) -> bool {
        matches!(self, Self::Paused | Self::RollbackPaused)
    }

    /// Whether it is complete.
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Completed | Self::RollbackCompleted)
    }

    /// Whether it is a rollback.
    pub fn is_rollback(self) -> bool {
        matches!(self, Self::RollbackStarted | Self::RollbackPaused | Self::RollbackCompleted)
    }
}

declare! {
    /// How a service is reached.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct EndpointSpec [level 1] [wire EndpointSpec, or default] [json "EndpointSpec"] {
        /// The result of resolving the service's name.
        pub mode: EndpointMode [json always "Mode"],
        /// The ports to publish.
        pub ports: Vec<PortSpec> [json "Ports"],
        /// Whether all connections of a client to the virtual IPs go to the same task, as long as it accepts any.
        pub client_affinity: bool [level 4] [json "ClientAffinity"],
        /// The services whose tasks may connect to tasks of this one. If empty, all on the same network may,
        /// unless the network is isolated.
        pub allow: Vec<Allow> [level 4] [json "AllowFrom"],
        /// Further names of the service on networks that it joins. Services may share an alias, which then
        /// resolves to all of them.
        pub aliases: BTreeMap<NetworkId, BTreeSet<String>> [level 5] [json elsewhere],
        /// The requests over HTTP that the service answers on every node.
        pub http: Vec<HttpRoute> [level 6] [json "Http"],
    }
}

declare! {
    /// The result of resolving a service's name.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum EndpointMode [level 1] [wire EndpointMode] {
        /// One virtual IP for each network.
        #[default]
        Vip,
        /// The addresses of the service's tasks, in a different order each time.
        Dnsrr [level 4],
    }
}

declare! {
    /// A port to publish.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct PortSpec [level 1] [wire PortSpec] [json "PortConfig"] {
        /// TCP or UDP.
        pub protocol: Protocol [json always "Protocol"],
        /// Port in the container.
        pub target: u16 [json always "TargetPort"],
        /// Port on the nodes; `None` takes a free one of 30000 to 32767.
        pub published: Option<u16> [json "PublishedPort" by or_zero],
        /// Whether every node answers on the port, or only those with a task.
        pub mode: PortMode [json always "PublishMode"],
        /// Whether each connection begins with a header of the PROXY protocol, version 2, that contains the
        /// client's address.
        pub proxy_protocol: bool [level 4] [json "ProxyProtocol" by proxy_version],
    }
}

declare! {
    /// A transport protocol.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    #[allow(missing_docs, reason = "the names say it")]
    pub enum Protocol [level 1] [wire Protocol] {
        Tcp = "tcp",
        Udp = "udp",
    }
}

declare! {
    /// The nodes that answer on a published port.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum PortMode [level 1] [wire PortMode] {
        /// Every node, for any of the service's tasks.
        Ingress,
        /// The node of each task, for that task.
        Host,
    }
}

impl Service {
    /// The networks on which other services can resolve its name.
    pub fn named_on(&self) -> Vec<NetworkId> {
        match self.spec.endpoint.mode {
            EndpointMode::Vip => self.endpoint.vips.keys().copied().collect(),
            EndpointMode::Dnsrr => self.spec.task.networks.clone(),
        }
    }
}

declare! {
    /// A service's addresses and ports, as allocated.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Endpoint [level 1] [wire Endpoint, or default] {
        /// The virtual IP on each of the service's networks.
        pub vips: BTreeMap<NetworkId, Ipv4Addr>,
        /// The published ports, in the order of the spec.
        pub ports: Vec<PublishedPort>,
    }
}

declare! {
    /// A published port, as allocated.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct PublishedPort [level 1] [wire PublishedPort] {
        /// Port on the nodes.
        pub published: u16,
        /// Port in the container.
        pub target: u16,
        /// TCP or UDP.
        pub protocol: Protocol,
        /// Whether every node answers on the port, or only those with a task.
        pub mode: PortMode,
        /// Whether each connection begins with a header of the PROXY protocol, version 2, that contains the
        /// client's address.
        pub proxy_protocol: bool [level 4],
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Testbed, spec, with_task};

    #[test]
    fn a_version_of_the_task_spec_began_with_a_revision() {
        let mut testbed = Testbed::new();
        let id = testbed.service(spec("web", 1));
        testbed.scale("web", 2);
        let other = with_task(spec("web", 2), |task| task.containers[0].args = vec!["other".into()]);
        testbed.update(other);
        testbed.scale("web", 3);
        let service = testbed.state.service(id).expect("a service");
        let revisions = [1, 2, 3].map(|version| service.revision_of(version));
        assert_eq!((service.revision, revisions), (4, [Some(1), Some(3), None]));
    }
}
