//! The state changes that the Raft log records and every manager applies.

use super::RequestResult;
use super::{Object, RequestId};
use crate::ids::{FileObjectId, NetworkId, NodeId, PayloadId, RaftId, ServiceId, TaskId};
use crate::model::{Account, AuditRecord, Namespace};
use crate::model::{
    Availability, Cluster, Declaration, Description, Desired, Endpoint, Health, HostCertificate, JoinTokens,
    Labels, ResourceClaims, Rotation, Taint,
};
use crate::model::{BackupPolicy, PendingReason, PendingSpec, ReleaseOutcome, TaskReason};
use crate::model::{CronRun, CronRunState, CronSpec};
use crate::model::{
    DiskCounter, NodeCondition, Rebalance, Subnet, UpdateState, UpdateStatus, Volume, VolumeReport,
};
use crate::model::{
    FileObject, Network, Node, NodeStatus, Observed, Payload, Release, Role, Service, ServiceSpec, Settings,
    Slot, Task,
};
use crate::time::{Timestamp, WallTime};
use std::net::Ipv4Addr;
use std::time::Duration;

/// Changes that are applied together or not at all; one entry of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Proposal {
    /// The changes, in order; later ones see the effect of earlier ones.
    pub changes: Vec<Change>,
    /// When the proposal was decided, by the leader's clock. This is the only time available to
    /// [`State::apply`].
    ///
    /// [`State::apply`]: crate::state::State::apply
    pub proposed_at: Timestamp,
}

declare! {
    /// One state change.
    ///
    /// `version` is the object version that the change is based on, and `spec_version` is the version of the service's
    /// task spec. If either has changed since, the proposal is stale and is not applied. `was` and `lost` must match
    /// the current value. Other preconditions are documented on the variants. Labels and taints are complete lists, and
    /// messages are human-readable.
    #[derive(Clone, Debug, PartialEq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub enum Change [level 1] [wire store::Change, what: change::What] {
        /// Creates the cluster. This is always the first change; `id` must be derived from the seed.
        Init(cluster: Box<Cluster>),
        /// Replaces the join tokens.
        SetTokens { version: u64, tokens: JoinTokens },
        /// Sets, replaces or removes the unlock key.
        SetUnlockKey { version: u64, key: Option<crate::model::SecretString>, key_id: String } [level 7],
        /// Records which unlock key protects a manager's disk; `key_id` is the key's fingerprint, or empty if there is
        /// no key. Never rejected as stale.
        NoteLock { node: NodeId, key_id: String } [level 7],
        /// Replaces the settings.
        SetSettings { version: u64, settings: Settings },

        /// Begins the rotation to the next root certificate. No node trusts it yet, and it does not sign.
        BeginRotation { version: u64, rotation: Box<Rotation> } [level 5],
        /// Advances a CA rotation: the new root CA signs certificates from now on.
        TurnRotation { version: u64 } [level 5],
        /// Completes a CA rotation: the new root becomes the cluster's root CA, and the old root is no longer trusted.
        EndRotation { version: u64 } [level 5],
        /// Records a node's reported progress in a rotation. `digest` identifies the next root, `trusts` is whether the
        /// node trusts that root, and `moved` is whether that root issued the node's certificate. Never stale: ignored
        /// if the rotation is over.
        NotePapers { node: NodeId, digest: String, trusts: bool, moved: bool } [level 5],

        /// Records the names of volumes that a node has created or removed. Never stale: ignored if it is already
        /// known, or the node no longer exists.
        NoteVolumes { node: NodeId, gained: Vec<String>, lost: Vec<String> } [level 6],
        /// Replaces the copies of volumes that a node has reported. Never stale: ignored if the node no longer exists.
        NoteVolumeCopies(report: Box<VolumeReport>) [level 7],
        /// Records the disk counters of some nodes. Never stale: nodes that no longer exist are skipped.
        NoteDiskCounters { counters: Vec<DiskCounter> } [level 8],
        /// Creates, updates or removes a volume's record; the version is 0 if there was none. With `restart`, tasks
        /// that are already assigned to a node are replaced.
        SetVolume { name: String, version: u64, volume: Option<Box<Volume>>, restart: bool } [level 7],
        /// Creates or updates the cron job that `job` names; `version` is 0 for a new job. Changing the schedule clears
        /// the next run time.
        PutCronJob {
            version: u64,
            spec: Box<CronSpec>,
            job: Box<ServiceSpec>,
            declaration: Option<Declaration>,
        } [level 7],
        /// Removes a cron job and the services of its runs.
        RemoveCronJob { name: String } [level 7],
        /// Suspends or resumes a cron job, which clears its next run time.
        SuspendCronJob { name: String, suspended: bool } [level 7],
        /// Sets a cron job's next run time and the time from which `@every` intervals count, and adds to its count of
        /// missed runs.
        AdvanceCronJob {
            name: String,
            version: u64,
            was: Option<WallTime> [wire was_ms],
            next: Option<WallTime> [wire next_ms],
            anchor: WallTime [wire anchor_ms],
            missed: u64,
        } [level 7],
        /// Adds a run to a cron job's history, or replaces the run with the same name. If the run no longer refers to
        /// its service, the service is removed.
        RecordCronRun { name: String, was: Option<CronRunState>, run: CronRun } [level 7],
        /// Creates the service of a queued run from the cron job's template, with the next object number.
        StartCronRun { name: String, number: u64, run: CronRun } [level 7],
        /// Creates, updates or removes a backup policy; the version is 0 if there was none.
        SetBackupPolicy { volume: String, version: u64, policy: Option<Box<BackupPolicy>> } [level 7],
        /// Creates, updates or removes a receiver of alerts; the version is 0 if there was none.
        SetAlertReceiver { name: String, version: u64, receiver: Option<Box<crate::model::AlertReceiver>> } [level 7],
        /// Creates or removes an alert silence.
        SetAlertSilence { id: String, silence: Option<Box<crate::model::AlertSilence>> } [level 7],
        /// Creates, updates or removes a Git sync; `version` is 0 for a new sync.
        SetSync { name: String, version: u64, sync: Option<Box<crate::model::GitSync>> } [level 7],
        /// Creates, updates or removes a namespace; the version is 0 if there was none.
        SetNamespace { name: String, version: u64, namespace: Option<Box<Namespace>> } [level 7],
        /// Stores a Kubernetes object. The manifest's `version` must match the object that it replaces, or be 0 for a
        /// new object.
        PutManifest(manifest: Box<crate::model::Manifest>) [level 7],
        /// Removes a Kubernetes object.
        RemoveManifest { namespace: String, kind: String, name: String, version: u64 } [level 7],
        /// Advances a namespace's sequence, so that concurrent requests are checked against its quotas in log order.
        TouchNamespace { name: String, sequence: u64 } [level 7],
        /// Creates, updates or removes a user, group or API token; the version is 0 if there was none.
        SetAccount { key: String, version: u64, account: Option<Box<Account>> } [level 7],
        /// Appends a record to the audit log, with the next sequence number. Never rejected as stale.
        Audit(record: Box<AuditRecord>) [level 7],
        /// Replaces the routes and conditions that a node has reported. Never stale: ignored if the node no longer
        /// exists.
        NoteHost { node: NodeId, routes: Vec<Subnet>, conditions: Vec<NodeCondition> } [level 7],

        /// Raises the cluster's feature level to one that all managers support. From then on no manager may report a
        /// lower one.
        SetLevel { version: u64, level: u32 },
        /// Sets the cluster time back to the proposal's time, because it came from a clock that was ahead. Later
        /// timestamps in the state are clamped to that time, and deadlines keep their remaining time. Never stale.
        SetClockBack [level 6],
        /// Takes ports and routes from a service ahead of the update that drops them. This creates no revision.
        YieldEndpoint { service: ServiceId, version: u64, spec: Box<ServiceSpec>, endpoint: Endpoint } [level 8],
        /// Sets or lifts the holds of a restored cluster.
        SetHolds { version: u64, holds: Option<crate::model::RestoreHolds> } [level 8],
        /// Records an idempotency key, so that a retry of the request gets the same response. Stale if the request was
        /// already applied.
        Once { request: RequestId, answer: RequestResult } [level 2],

        /// Adds a machine that joined. Its number must be the next object number, and its ID must be derived from that.
        /// `apply` overwrites a manager's `raft`, and all metadata except the number.
        CreateNode(node: Box<Node>),
        /// Changes a node on an administrator's request. A promoted worker gets a Raft member ID, and a demoted
        /// manager loses it.
        UpdateNode {
            node: NodeId,
            version: u64,
            role: Role,
            availability: Availability,
            labels: Labels,
            taints: Vec<Taint>,
        },
        /// Records that a node's daemon has opened a session, which makes the node ready. Rejected as stale unless
        /// `epoch` is greater than that of the node's last session.
        OpenSession { node: NodeId, epoch: u64, hostname: String, addr: String, description: Description },
        /// Changes a node's status.
        SetNodeStatus { node: NodeId, was: NodeStatus, status: NodeStatus, message: String },
        /// Removes a node from the cluster. Its certificate is no longer accepted, and its tasks are orphaned.
        RemoveNode { node: NodeId, version: u64 },

        /// Forces a new cluster with one manager, at its current address, after quorum loss. `epoch` must be greater
        /// than the cluster's. The other managers keep their role, but lose their Raft membership until they rejoin
        /// without their old log.
        StartAnew { epoch: u64, node: NodeId, addr: String },
        /// Gives a new Raft member ID to a manager that has none, or whose log is lost: under the old ID it may have
        /// cast votes that are no longer recorded.
        Reseat { node: NodeId, lost: Option<RaftId> },

        /// Creates a service. It must have the next object number, and its name, addresses and ports must be free.
        CreateService(service: Box<Service>),
        /// Changes a service's spec. `spec_version` is raised if the task spec differs.
        UpdateService {
            service: ServiceId,
            version: u64,
            spec: Box<ServiceSpec>,
            endpoint: Endpoint,
            /// The author of the request, as reported by the client.
            author: String,
            /// The reason, if this is a rollback to an earlier spec.
            rollback: Option<Rollback>,
            /// Set for every return to an earlier version, also as part of a stack.
            reversal: Option<crate::model::Reversal> [level 8],
        },
        /// Records the outcome of the revisions with this task spec, without changing the service's version. Never
        /// stale: ignored if they are gone, or have served.
        SetRevisionOutcome { service: ServiceId, spec_version: u64, outcome: crate::model::RevisionOutcome } [level 8],
        /// Changes the status of a service's update. Resuming after a pause restarts the failure count.
        SetUpdateStatus { service: ServiceId, spec_version: u64, was: UpdateState, status: UpdateStatus },
        /// Begins, advances or ends the rebalance of a service. Stale if it moves tasks after the rebalance has
        /// ended, or begins an automatic rebalance while another is in progress.
        SetRebalance {
            service: ServiceId,
            /// The start time of the rebalance in progress, which must be unchanged; `None` skips this check, as for a
            /// user's request.
            since: Option<Timestamp> [wire since_ms],
            /// The new state of the rebalance; `None` ends it.
            rebalance: Option<Rebalance>,
        } [level 3],
        /// Allows a new service to create tasks, because its dependencies are met. Stale if it has already started.
        StartService { service: ServiceId } [level 6],
        /// Stops a service and its tasks, with `stop_grace` in place of their own grace period.
        StopService { service: ServiceId, stop_grace: Option<Duration> [wire stop_grace_ns] } [level 8],
        /// Lets a stopped service start once its dependencies are met.
        ResumeService { service: ServiceId } [level 8],
        /// Suspends a cron job until its stack starts or declares it again, unless it is already suspended.
        StopCronJob { name: String } [level 8],
        /// Sets or drops a service's pending spec, which takes effect once its dependencies are met. `version` is
        /// `None` if an earlier change in the same proposal modified the service.
        SetPending { service: ServiceId, version: Option<u64>, pending: Option<Box<PendingSpec>> } [level 7],
        /// Sets a service's autoscaling policy and clamps its replica count to the policy's range, or turns autoscaling
        /// off. `version` is `None` if an earlier change in the same proposal modified the service.
        SetAutoscale {
            service: ServiceId,
            version: Option<u64>,
            policy: Option<Box<crate::model::AutoscalePolicy>>,
            is_declared: bool,
        } [level 7],
        /// Sets the replica count of an autoscaled service. `author` is set if a user chose the count.
        SetReplicas {
            service: ServiceId,
            version: Option<u64>,
            replicas: u32,
            reason: String,
            author: Option<String>,
        } [level 7],
        /// Stops the run of a job at its deadline.
        ExpireJob { service: ServiceId, spec_version: u64 },
        /// Removes a service, with its name, addresses and ports, at once; its tasks are marked for removal.
        RemoveService { service: ServiceId, version: u64 },

        /// Shortens the grace period of a service's stopping tasks. Never stale, even if the service or its tasks are
        /// gone.
        ShortenStop { service: ServiceId, stop_grace: Duration [wire stop_grace_ns] } [level 6],

        /// Creates a network. It must have the next object number, and its name, VNI and subnet must be free.
        CreateNetwork(network: Box<Network>),
        /// Changes whether tasks on a network accept connections only from services on their allow list.
        UpdateNetwork { network: NetworkId, version: u64, isolated: bool } [level 4],
        /// Replaces the namespaces that a network is offered to and shared with. Stale if a namespace that loses
        /// access uses the network.
        ShareNetwork { network: NetworkId, version: u64, offered_to: Vec<String>, shared_with: Vec<String> } [level 7],
        /// Removes a network that nothing uses.
        RemoveNetwork { network: NetworkId },
        /// Replaces the default network, which must be unused, with this network.
        ReplaceDefaultNetwork(network: Box<Network>) [level 7],
        /// Sets or releases the address of a node's gateway on a network. The address must be free. A service or a
        /// task may preempt it later.
        SetGateway { node: NodeId, network: NetworkId, address: Option<Ipv4Addr> } [level 6],

        /// Adds a payload for a version of a secret, config or credential. It must have the next object number.
        AddPayload(payload: Box<Payload>) [level 6],
        /// Creates a secret, config or credential. It must have the next object number, its name must be free, and its
        /// payload must already exist.
        CreateFileObject(file_object: Box<FileObject>) [level 6],
        /// Updates the labels of a secret, config or credential, and adds a version if there is a new payload.
        UpdateFileObject {
            file_object: FileObjectId,
            version: u64,
            labels: Labels,
            payload: Option<PayloadId>,
            is_rotation: bool [level 8],
        } [level 6],
        /// Removes a secret, config or credential that no service uses.
        RemoveFileObject { file_object: FileObjectId, version: u64 } [level 6],
        /// Garbage-collects unused versions of secrets, configs and credentials, and uploaded data that has stayed
        /// unreferenced for too long.
        DropPayloads [level 6],
        /// Records the progress of a host's certificate, or removes the record. Stale if the record has changed since;
        /// the version is 0 if there was none.
        SetCertificate { host: String, version: u64, certificate: Option<Box<HostCertificate>> } [level 6],

        /// Records which apply set (such as a stack) owns a service, network, secret or config. Follows the change that
        /// creates or updates the object.
        Declare { object: Object, declaration: Declaration } [level 6],
        /// Replaces a network's labels with the labels that its apply set declares.
        LabelNetwork { network: NetworkId, labels: Labels } [level 6],
        /// Adds a release to the history of an apply set (such as a stack), in the proposal that deploys it. It must
        /// have its owner's next release number.
        AddRelease(release: Box<Release>) [level 6],
        /// Records the outcome of the release that log entry `index` created. Never rejected as stale: ignored if that
        /// release is gone.
        SetOutcome { owner: String, index: u64, outcome: ReleaseOutcome, reason: String } [level 7],
        /// Deletes the release history of a stack (or other apply set) that is being removed.
        DropReleases { owner: String } [level 6],

        /// Creates a task in a slot.
        CreateTask(task: NewTask),
        /// Gives a new task a free IP address on each of its networks. The task then waits to be scheduled.
        Allocate { task: TaskId, addresses: Vec<(NetworkId, Ipv4Addr)> },
        /// Assigns a pending task to a node, which must be ready and active. No other task may hold the named
        /// resources that it claims there.
        Assign { task: TaskId, node: NodeId, claims: ResourceClaims },
        /// Stops lower-priority `victims` on a node, and nominates that node for a pending task. If `node` is `None`,
        /// clears the nomination.
        Preempt { task: TaskId, node: Option<NodeId>, victims: Vec<TaskId> } [level 7],
        /// Records why a task is waiting; the note is empty if nothing blocks the task.
        Note { task: TaskId, note: String, reason: Option<PendingReason> [level 7] },
        /// Changes the desired state of a task. A change to an earlier lifecycle state is rejected as stale.
        SetDesired { task: TaskId, desired: Desired },
        /// Updates a running task in place to its service's current spec, which may differ only in settings that need
        /// no restart, such as resource limits.
        UpdateInPlace { task: TaskId, spec_version: u64 } [level 3],
        /// Records a node's report about a task. Never stale: ignored if it contains nothing new, or does not come from
        /// the task's node.
        Report(report: Report),
        /// Terminates a task that has no node, or whose node will never report its exit. The state must be terminal.
        EndTask { task: TaskId, observed: Observed, message: String },
        /// Deletes a task that has stopped.
        RemoveTask { task: TaskId },
    }
}

values!(Object, RequestId);

impl Change {
    /// A placeholder version that stands for the index of the log entry being applied. Used for an object that an
    /// earlier change in the same entry has modified.
    pub(crate) const THIS_ENTRY: u64 = u64::MAX;

    /// If this change expects object version `old`, returns a copy that expects `new`. Handles only the kinds of change
    /// that batched requests produce.
    pub(crate) fn with_expected_version(&self, old: u64, new: u64) -> Option<Self> {
        macro_rules! expected {
            ($change:expr) => {
                match $change {
                    Self::UpdateService { version, .. }
                    | Self::YieldEndpoint { version, .. }
                    | Self::RemoveService { version, .. }
                    | Self::SetPending { version: Some(version), .. }
                    | Self::SetAutoscale { version: Some(version), .. }
                    | Self::SetReplicas { version: Some(version), .. }
                    | Self::PutCronJob { version, .. }
                    | Self::UpdateFileObject { version, .. }
                    | Self::RemoveFileObject { version, .. }
                    | Self::UpdateNetwork { version, .. }
                    | Self::ShareNetwork { version, .. }
                    | Self::SetVolume { version, .. }
                    | Self::SetSync { version, .. }
                    | Self::SetAccount { version, .. }
                    | Self::SetNamespace { version, .. }
                    | Self::TouchNamespace { sequence: version, .. } => version,
                    _ => return None,
                }
            };
        }
        let mut copy = (*expected!(self) == old).then(|| self.clone())?;
        *expected!(&mut copy) = new;
        Some(copy)
    }

    /// Whether the change advances a shared counter: the next object number (by creating an object), or a namespace's
    /// sequence number.
    pub fn creates_object(&self) -> bool {
        matches!(
            self,
            Self::CreateNode(_)
                | Self::CreateService(_)
                | Self::StartCronRun { .. }
                | Self::TouchNamespace { .. }
                | Self::CreateNetwork(_)
                | Self::ReplaceDefaultNetwork(_)
                | Self::CreateTask(_)
                | Self::AddPayload(_)
                | Self::CreateFileObject(_)
        )
    }

    /// The numeric ID of the object whose version this change checks; 0 for the cluster itself. If two concurrent
    /// changes check the same object, one of them is stale.
    pub fn versioned_object(&self) -> Option<u64> {
        match self {
            Self::UpdateNode { node, .. } | Self::RemoveNode { node, .. } => Some(node.0),
            Self::UpdateService { service, .. }
            | Self::YieldEndpoint { service, .. }
            | Self::SetAutoscale { service, .. }
            | Self::SetReplicas { service, .. }
            | Self::SetPending { service, .. }
            | Self::RemoveService { service, .. } => Some(service.0),
            Self::UpdateNetwork { network, .. } | Self::ShareNetwork { network, .. } => Some(network.0),
            Self::UpdateFileObject { file_object, .. } | Self::RemoveFileObject { file_object, .. } => {
                Some(file_object.0)
            }
            Self::SetTokens { .. }
            | Self::SetUnlockKey { .. }
            | Self::SetSettings { .. }
            | Self::SetLevel { .. }
            | Self::SetHolds { .. }
            | Self::BeginRotation { .. }
            | Self::TurnRotation { .. }
            | Self::EndRotation { .. } => Some(0),
            _ => None,
        }
    }
}

declare! {
    /// The reason for a rollback to an earlier spec.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Rollback [level 1] [wire store::change::Rollback] {
        /// A human-readable message.
        pub message: String,
        /// The task whose failure caused the rollback, if any.
        pub failed_task: Option<TaskId>,
        /// Whether the rollback was started automatically.
        pub automatic: bool,
    }
}

declare! {
    /// A new task. All other fields are taken from its service.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct NewTask [level 1] [wire store::change::CreateTask] {
        /// The task's id, derived from `number`.
        pub id: TaskId,
        /// The object number, which must be the cluster's next unused number.
        pub number: u64,
        pub service: ServiceId,
        pub slot: Slot,
        /// The task spec's version, which must still be the service's current version.
        pub spec_version: u64,
        /// [`Desired::Ready`] or [`Desired::Running`].
        pub desired: Desired,
        /// The earliest time at which a task held at [`Desired::Ready`] may run.
        pub start_at: Timestamp [wire start_at_ms],
        /// See [`Task::restarts`](crate::model::Task::restarts).
        pub restarts: u32,
        /// See [`Task::failures`](crate::model::Task::failures).
        pub failures: u32,
    }
}

declare! {
    /// A node's report about a task.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct Report [level 1] [wire store::change::Report] {
        pub task: TaskId,
        /// The node that sent the report; ignored unless it is the task's own.
        pub node: NodeId,
        pub observed: Observed,
        pub message: String,
        /// The error message; empty if there was no error.
        pub error: String,
        /// The exit code of the (first) container, if it has exited.
        pub exit_code: Option<i32>,
        /// The process id of the (first) container, while it runs.
        pub pid: Option<u32>,
        pub health: Health,
        /// The result of the readiness probe; `None` leaves the last one unchanged.
        pub ready: Option<bool>,
        pub exposed_port: u16 [level 7],
        pub closed_ports: Vec<u16> [level 7],
        pub containers: Vec<crate::model::ContainerStatus> [level 7],
        /// The reason code for the error, or for the message if there is no error.
        pub reason: Option<TaskReason> [level 7],
        /// See [`TaskStatus::image_digests`](crate::model::TaskStatus::image_digests).
        pub image_digests: std::collections::BTreeMap<String, String> [level 8],
    }
}

impl Report {
    /// Strips the fields that managers at a lower feature level cannot store.
    pub fn downgrade_to_level(self, level: u32) -> Self {
        if level >= 7 {
            self
        } else {
            Self { exposed_port: 0, closed_ports: Vec::new(), containers: Vec::new(), reason: None, ..self }
        }
    }

    /// Whether the report contains anything new about the task, and comes from the task's own node.
    pub fn is_change(&self, task: &Task) -> bool {
        let status = &task.status;
        let has_changed = self.message != status.message
            || self.error != status.error
            || self.reason != status.reason
            || self.exit_code != status.exit_code
            || self.pid != status.pid
            || self.containers != status.containers
            || self.health != status.health
            || self.image_digests != status.image_digests
            || (self.exposed_port, &self.closed_ports) != (status.exposed_port, &status.closed_ports)
            || self.ready.is_some_and(|ready| ready == status.unready);
        task.node == Some(self.node)
            && !task.observed.is_terminal()
            && (self.observed > task.observed || self.observed == task.observed && has_changed)
    }
}
