//! Services, as users specify them and as the cluster runs them.

use super::{ContainerSpec, Declaration, Dependencies, Endpoint, EndpointMode, EndpointSpec, Labels, Meta};
use super::{
    PendingSpec, RestartCondition, Rollout, Scheduling, Spelling, TaskSpec, UpdateConfig, UpdateStatus,
};
use crate::ids::{FileObjectId, NetworkId, ServiceId, TaskId};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

declare! {
    /// A service: a number of identical tasks behind one name.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Service [level 1] [wire Service] {
        /// The service's id; never reused.
        pub id: ServiceId,
        /// Version and timestamps.
        pub meta: Meta,
        /// The current spec.
        pub spec: ServiceSpec,
        /// The author of the current spec, as reported by the client; informational only.
        pub author: String,
        /// When the current spec was set.
        pub spec_since: Timestamp [wire spec_since_ms],
        /// The revision number of the current spec, starting at 1.
        pub revision: u64,
        /// The last [`Service::PREVIOUS_MAX`] earlier specs, oldest first.
        pub previous: Vec<Revision>,
        /// The version of the task spec, starting at 1. Together with the service ID it identifies a task spec, so
        /// tasks with the same `spec_version` share one copy in memory and on disk.
        pub spec_version: u64,
        /// When the current task spec was set, or when the service's dependencies were met if that was later. A job's
        /// run starts at this time.
        pub version_since: Timestamp [wire version_since_ms],
        /// When the run of a job was stopped at its deadline, or the run of a cron job ended.
        pub expired_at: Option<Timestamp> [wire expired_at_ms],
        /// The service's addresses and ports.
        pub endpoint: Endpoint,
        /// The status of the last or current update, if there was one.
        pub update_status: Option<UpdateStatus>,
        /// The rebalance of the service, while one is in progress.
        pub rebalance: Option<Rebalance> [level 3],
        /// The apply set that the service belongs to, if any.
        pub declaration: Option<Declaration> [level 6],
        /// Whether the service starts no tasks, because it [waits](ServiceSpec::depends_on) for others or is stopped.
        pub held: bool [level 6],
        /// Whether writable host paths pin the service's tasks to a node. Services created before feature level 7 may
        /// rely on undeclared shared storage.
        pub pins_host_paths: bool [level 7],
        /// The latest rollout: the log entry that last changed the service's desired tasks.
        pub rollout: Rollout [level 7],
        /// The spec that follows the current one once its dependencies are met.
        pub pending: Option<Box<PendingSpec>> [level 7],
        /// The name of the cron job, if the service is one of its runs.
        pub run_of: Option<String> [level 7],
        /// The autoscaling policy, and the replica count that overrides the spec's.
        pub autoscale: Option<Box<super::Autoscale>> [level 7],
        /// The record of the current revision. Read it with [`Service::current_record`].
        pub record: Option<super::RevisionRecord> [level 8],
        /// Whether a rollback has restored this one-shot service as already completed, so that nothing runs.
        pub skips_run: bool [level 8],
        /// Set from `compose stop` until the service has started again.
        pub stop: Option<super::Stop> [level 8],
    }
}

declare! {
    /// A rebalance: the service's tasks move step by step to the nodes on which they would be placed now.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Rebalance [level 3] [wire Rebalance] {
        /// When the rebalance began.
        pub since: Timestamp [wire since_ms],
        /// The author of the request, as reported by the client.
        pub author: String,
        /// Number of tasks that may still be moved, so that a rebalance ends even if placement rules contradict
        /// each other.
        pub left: u32,
        /// Whether the rebalance is automatic: it then moves one task at a time, and one service
        /// after another.
        pub gentle: bool,
        /// The tasks that are being moved now, with the reasons.
        pub moving: BTreeMap<TaskId, String>,
    }
}

impl Service {
    /// Whether a Kubernetes manifest declares the service.
    pub fn has_manifest(&self) -> bool {
        self.declaration.as_ref().is_some_and(|declaration| declaration.source_kind().is_kubernetes())
    }

    /// Whether this is a cron job's run that is only kept for its logs.
    pub fn is_finished_run(&self) -> bool {
        self.run_of.is_some() && self.expired_at.is_some()
    }

    /// The name that identifies the service as a user of volumes and images: the cron job's name for a cron run,
    /// otherwise the service's own name.
    pub fn workload_name(&self) -> &String {
        self.run_of.as_ref().unwrap_or(&self.spec.name)
    }

    /// The spec that was submitted last: the pending one, or else the current one.
    pub fn desired_spec(&self) -> &ServiceSpec {
        self.pending.as_ref().map_or(&self.spec, |pending| &pending.spec)
    }

    /// Whether the first tasks of the service, or its pending spec, wait for other services.
    pub fn is_waiting_for_dependencies(&self) -> bool {
        (self.held && !self.is_stopped()) || self.has_pending_update()
    }

    /// Whether a pending spec is going to change more than which ports and routes a new service has.
    pub fn has_pending_update(&self) -> bool {
        self.pending.is_some() && !self.awaits_takeover()
    }

    /// Whether the service runs its latest version, but a predecessor still has the ports and routes of that.
    pub fn awaits_takeover(&self) -> bool {
        let Some((pending, record)) = self.pending.as_ref().zip(self.record) else { return false };
        !self.held
            && pending.version == record.version
            && pending.reversal.is_none()
            && pending.rejection.is_empty()
            && pending.spec.task == self.spec.task
            && pending.spec.is_published()
            && !self.spec.is_published()
    }

    /// Whether any of the retained revisions has served.
    pub(crate) fn has_ever_served(&self) -> bool {
        self.records().iter().any(|record| record.outcome == super::RevisionOutcome::Served)
    }

    /// Whether a task that exits with 0 counts as completed, even though the service is not a job.
    pub fn may_complete(&self) -> bool {
        !self.spec.mode.is_job() && self.spec.task.restart.condition != RestartCondition::Any
    }

    /// Why a task is being moved to a better node, if it is.
    pub fn move_reason(&self, task: TaskId) -> Option<&str> {
        self.rebalance.as_ref()?.moving.get(&task).map(String::as_str)
    }

    /// Number of earlier specs that are kept.
    pub const PREVIOUS_MAX: usize = 10;

    /// The update config in effect: the rollback config during a rollback, and the update config otherwise.
    pub fn active_update_config(&self) -> &UpdateConfig {
        match &self.update_status {
            Some(status)
                if status.state.is_rollback() && status.state != super::UpdateState::RollbackCompleted =>
            {
                &self.spec.rollback
            }
            Some(_) | None => &self.spec.update,
        }
    }

    /// When the current run of a job is stopped, if it has begun and has a deadline. For a cron job's run, the deadline
    /// also limits the wait for dependencies.
    pub fn job_deadline_at(&self) -> Option<Timestamp> {
        let deadline = self.spec.mode.deadline();
        (!deadline.is_zero() && (!self.held || self.run_of.is_some()))
            .then(|| self.version_since.after(deadline))
    }

    /// The networks on which other services can resolve this service's name.
    pub fn discoverable_networks(&self) -> Vec<NetworkId> {
        match self.spec.endpoint.mode {
            EndpointMode::Vip => self.endpoint.vips.keys().copied().collect(),
            EndpointMode::Dnsrr => self.spec.task.networks.clone(),
        }
    }

    /// Whether the current spec has been rolled out completely.
    pub fn is_settled(&self) -> bool {
        self.update_status.as_ref().is_none_or(|status| status.state.is_complete())
    }
}

declare! {
    /// An earlier spec of a service.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Revision [level 1] [wire Revision] {
        /// The spec's number, see [`Service::revision`].
        pub number: u64,
        /// The author of the spec, as reported by the client.
        pub author: String,
        /// When the spec was set.
        pub since: Timestamp [wire since_ms],
        /// When this revision was replaced by the next.
        pub replaced_at: Timestamp [wire replaced_at_ms],
        /// Whether the spec had been fully rolled out when it was replaced.
        pub settled: bool,
        /// Whether the spec was still a canary when it was replaced.
        pub unpromoted: bool [level 7],
        /// The revision's cause and outcome. Read it with [`Service::records`].
        pub record: Option<super::RevisionRecord> [level 8],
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
        /// User-defined labels. Changing them restarts nothing.
        pub labels: Labels [json always "Labels"],
        /// The spec of each task.
        pub task: Arc<TaskSpec> [json always "TaskTemplate" from task_template],
        /// The number of tasks, and how they are distributed.
        pub mode: Mode [json always "Mode"],
        /// How tasks are replaced when `task` changes.
        pub update: UpdateConfig [json always "UpdateConfig"],
        /// How tasks are replaced when `task` returns to an earlier spec. The failure action here is never
        /// [`Rollback`](super::FailureAction::Rollback).
        pub rollback: UpdateConfig [json always "RollbackConfig"],
        /// How the service is reached.
        pub endpoint: EndpointSpec [json always "EndpointSpec"],
        /// The dependencies that must be met before the service's first tasks start, or a deployment updates it.
        pub depends_on: Dependencies [level 6] [json "DependsOn"],
        /// The dependencies that the service stops waiting for if they fail.
        pub optional_dependencies: BTreeSet<String> [level 7] [json "OptionalDependencies"],
        /// The priority and the disruption budget, unless the defaults apply.
        pub scheduling: Option<Scheduling> [level 7] [json "Scheduling"],
        /// The canary and the slot ordering, if the service has either.
        pub strategy: Option<super::RolloutStrategy> [level 7] [json "RolloutStrategy"],
        /// The form in which the last Docker API client submitted the spec.
        pub spelling: Option<Spelling> [level 7] [json elsewhere],
        /// The settings in `task` that come from the namespace, and that clients do not see as part of the spec.
        pub defaults: super::TaskDefaults [level 7] [json elsewhere],
    }
}

impl ServiceSpec {
    /// Whether this is a container of `compose run` or `run --from`.
    pub fn is_one_off(&self) -> bool {
        self.labels.contains_key(super::ONE_OFF_SERVICE_LABEL) && self.is_standalone()
    }

    /// Whether this is the job of a single container, as `rswarm run` creates it.
    pub(crate) fn is_standalone(&self) -> bool {
        self.task.containers.iter().any(|container| container.options.standalone)
    }

    /// The priority of the service's tasks.
    pub fn priority(&self) -> u32 {
        self.scheduling.unwrap_or_default().priority
    }

    /// Whether a container of the service mounts this secret or config.
    pub fn uses_file_object(&self, file_object: FileObjectId) -> bool {
        let mut files = self.task.containers.iter().flat_map(|container| container.options.file_references());
        files.any(|(_, file)| file.file_object == file_object)
    }

    /// Whether two specs differ only in the [form in which a Docker client submitted them](Self::spelling).
    pub fn differs_only_in_submitted_form(&self, other: &Self) -> bool {
        self.spelling != other.spelling && Self { spelling: other.spelling.clone(), ..self.clone() } == *other
    }

    /// Whether the client specified the platforms explicitly, so that the image's platforms must not replace them.
    pub fn has_chosen_platforms(&self) -> bool {
        self.spelling.as_ref().is_some_and(|it| it.omits_digest && !it.omits_platforms)
    }

    /// A replicated service with a single container and default settings.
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
            optional_dependencies: Default::default(),
            defaults: Default::default(),
            scheduling: None,
            strategy: None,
            spelling: None,
        }
    }
}

declare! {
    /// The number of a service's tasks, and how they are distributed.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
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

    /// Whether this mode may run more tasks than `other`, in total or at once.
    pub(crate) fn may_exceed(&self, other: &Self) -> bool {
        self.is_global() != other.is_global()
            || self.replicas() > other.replicas()
            || self.max_concurrency() > other.max_concurrency()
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
    pub fn max_concurrency(&self) -> u32 {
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

    /// Whether the service runs one task per node.
    pub fn is_global(&self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob { .. })
    }

    /// Whether tasks run to completion, and are not replaced after that.
    pub fn is_job(&self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob { .. })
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
        let revisions = [1, 2, 3].map(|version| service.first_revision_of(version));
        assert_eq!((service.revision, revisions), (4, [Some(1), Some(3), None]));
    }
}
