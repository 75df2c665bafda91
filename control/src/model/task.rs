//! Tasks: single attempts to run one slot of a service.

use super::{Health, Meta, PendingReason, ResourceClaims, TaskReason, TaskSpec, Transition};
use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::model::legacy;
use crate::time::Timestamp;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

declare! {
    /// One attempt to run one slot of a service. A task is placed once and never restarted; its successor in the
    /// slot is another task.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct Task [level 1] {
        /// The task's id; never reused.
        pub id: TaskId,
        /// Version and timestamps; [`Meta::number`] orders the tasks of a slot.
        pub meta: Meta,
        /// The task's service. It may no longer exist while its tasks are being removed.
        pub service: ServiceId,
        /// The service's name, kept because the task may outlive the service.
        pub service_name: String,
        pub slot: Slot,
        /// The task's spec; shared by all tasks of the service with the same `spec_version`.
        pub spec: Arc<TaskSpec>,
        /// The service's `spec_version` that `spec` corresponds to.
        pub spec_version: u64,
        pub node: Option<NodeId>,
        pub desired: Desired,
        pub observed: Observed,
        pub status: TaskStatus,
        pub addresses: Vec<(NetworkId, Ipv4Addr)>,
        /// The named generic resources allocated to the task on its node.
        pub claims: ResourceClaims,
        /// Why the task is waiting; empty if nothing blocks it.
        pub note: String,
        /// The earliest time at which a task held at [`Desired::Ready`] may run.
        pub start_at: Timestamp,
        /// How many times the slot was restarted with this `spec_version` before this task. Counts toward
        /// [`RestartPolicy::max_attempts`](super::RestartPolicy::max_attempts).
        pub restarts: u32,
        /// Number of consecutive tasks of the slot that exited on their own before this one; lengthens the
        /// restart delay.
        pub failures: u32,
        /// The task's state changes, oldest first.
        pub history: Vec<Transition>,
    }
}

impl Task {
    /// A task's status message: why it is waiting, what failed, or what it is doing.
    pub fn status_text(&self) -> String {
        let status = &self.status;
        if !self.note.is_empty() {
            return self.note.clone();
        }
        match (status.error.as_str(), status.exit_code, status.message.as_str()) {
            ("", Some(code), _) if code != 0 => format!("exited with code {code}"),
            ("", _, "") => self.observed.to_string(),
            ("", _, message) => message.to_owned(),
            (error, _, _) => error.to_owned(),
        }
    }

    /// The reason code for the task's error, or for its message if there is no error.
    pub fn reason(&self) -> Option<TaskReason> {
        self.status.reason.or_else(|| legacy::parse_task_reason(self.status.error_or_message()))
    }

    /// The digest of the image that the container at `index` runs, if it is known.
    pub fn image_digest(&self, index: usize) -> Option<&str> {
        let container = self.spec.containers.get(index)?;
        self.status.image_digests.get(&container.name).or(container.image_digest.as_ref()).map(String::as_str)
    }

    /// If the task has this reason, the rest of its message, such as the output of the probe.
    pub fn reason_detail(&self, reason: TaskReason) -> Option<&str> {
        let text = self.status.error_or_message();
        (self.reason() == Some(reason)).then(|| text.strip_prefix(reason.message_prefix()).unwrap_or(text))
    }

    /// Whether the task may be running, or start later.
    pub fn is_live(&self) -> bool {
        !self.observed.is_terminal()
    }

    /// Whether the managers want the task to run, now or after its restart delay.
    pub fn is_wanted(&self) -> bool {
        match self.desired {
            Desired::Ready | Desired::Running => true,
            Desired::Shutdown | Desired::Remove => false,
        }
    }

    /// Whether the task's own state allows new connections to it.
    pub fn is_serving(&self) -> bool {
        self.observed == Observed::Running
            && !self.status.unready
            && matches!(self.status.health, Health::Unchecked | Health::Healthy)
    }

    /// A time since which a serving task has served without a restart in place. The time of a restart is that of the exit,
    /// before its backoff, so the last report counts instead.
    pub(crate) fn serving_since(&self) -> Option<Timestamp> {
        let started_at = self.status.running_at.filter(|_| self.is_serving())?;
        Some(if self.status.last_restart_at.is_some() { self.meta.updated_at } else { started_at })
    }

    /// Whether the task's health check fails, and the task keeps running nevertheless.
    pub fn is_kept_unhealthy(&self) -> bool {
        self.is_live()
            && self.is_wanted()
            && self.status.health == Health::Unhealthy
            && self.spec.containers.iter().any(|container| container.keeps_unhealthy)
    }

    /// A problem that does not stop the task from serving, such as a limit that it has hit.
    pub fn warning(&self) -> Option<&str> {
        Some(self.status.message.as_str())
            .filter(|message| !message.is_empty() && self.is_wanted() && self.is_serving())
    }

    /// The task's name: `web.1`. In a global service, the node's id replaces the number.
    pub fn name(&self) -> String {
        format!("{}.{}", self.service_name, self.slot)
    }
}

declare! {
    /// A slot: a position in a service, filled by one task at a time.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Slot [level 1] {
        /// A replica's slot; numbers start at 1.
        Replica(number: u32),
        /// The slot of this node, in a global service.
        Node(node: NodeId),
    }
}

impl Slot {
    /// The only node on which the slot's tasks may run, if it is bound to one.
    pub fn node(self) -> Option<NodeId> {
        match self {
            Self::Replica(_) => None,
            Self::Node(node) => Some(node),
        }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(number) => write!(f, "{number}"),
            Self::Node(node) => write!(f, "{node}"),
        }
    }
}

declare! {
    /// The desired state of a task. Only moves forward.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Desired [level 1] [wire Desired] {
        /// The task should be prepared, but not started yet.
        Ready = "ready",
        /// The task should run.
        Running = "running",
        /// The task should stop, and is kept in the task history.
        Shutdown = "shutdown",
        /// The task should stop, and is then deleted.
        Remove = "remove",
    }
}

declare! {
    /// The observed state of a task. Only moves forward; the last five states are final.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Observed [level 1] [wire Observed] {
        /// The task has no addresses yet.
        New = "new",
        /// The task has its addresses and waits for a node.
        Pending = "pending",
        /// The task has a node.
        Assigned = "assigned",
        /// The node has received the task.
        Accepted = "accepted",
        /// The node is preparing the task's image and file systems.
        Preparing = "preparing",
        /// The task can start.
        Ready = "ready",
        /// The task is starting, or not healthy yet.
        Starting = "starting",
        /// The task runs, and is healthy if it has a health check.
        Running = "running",
        /// The task exited by itself with code 0.
        Completed = "completed",
        /// The task was stopped on request.
        Shutdown = "shutdown",
        /// The task exited with another code, or could not be started.
        Failed = "failed",
        /// The task could not be prepared.
        Rejected = "rejected",
        /// The task's outcome will never be known: its node was removed, or was unreachable for too long.
        Orphaned = "orphaned",
    }
}

impl Observed {
    /// Whether the state is final.
    pub fn is_terminal(self) -> bool {
        self >= Self::Completed
    }
}

declare! {
    /// Details of a task's observed state.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TaskStatus [level 1] [wire TaskStatus, or default] {
        /// When the observed state was reached.
        pub at: Timestamp [wire at_ms],
        /// When the task started running, if it did. With a health check, this is when it became healthy. With a
        /// readiness probe, it must also have been ready.
        pub running_at: Option<Timestamp> [wire running_at_ms],
        /// A human-readable description of the current activity.
        pub message: String,
        /// The error message; empty if there was no error.
        pub error: String,
        /// The exit code of the (first) container, if it has exited: 0 to 255, 128 + n for signal n.
        pub exit_code: Option<i32>,
        /// The process id of the (first) container on its node, while it runs.
        pub pid: Option<u32>,
        /// The result of the health check.
        pub health: Health,
        /// Whether the task gets no connections because of its readiness probe.
        pub unready: bool,
        /// The lowest TCP port that the image exposes; 0 if it exposes none.
        pub exposed_port: u16 [level 7],
        /// The ports that routes target but the task does not listen on.
        pub closed_ports: Vec<u16> [level 7],
        /// The reported reason code. Read [`Task::reason`] instead, which also covers older nodes.
        pub reason: Option<TaskReason> [level 7],
        /// The reason code of [`Task::note`], while the task has no node.
        pub pending_reason: Option<PendingReason> [level 7],
        /// The node that holds resources for this pending task, while the tasks that it has preempted stop.
        pub nominated_node: Option<NodeId> [level 7],
        /// When the task was preempted, if it was.
        pub preempted_at: Option<Timestamp> [level 7] [wire preempted_at_ms],
        /// The status of each container, in the order of the spec. Empty unless the task [is a group](TaskSpec::is_group).
        pub containers: Vec<super::ContainerStatus> [level 7],
        /// When the first restart in place was reported.
        pub first_restart_at: Option<Timestamp> [level 7] [wire first_restart_at_ms],
        /// When the latest restart in place was reported.
        pub last_restart_at: Option<Timestamp> [level 7] [wire last_restart_at_ms],
        /// The digest of each container that has [followed its tag](super::RuntimeOptions::follows_tag) to another image
        /// than the spec's, by the container's name.
        pub image_digests: std::collections::BTreeMap<String, String> [level 8],
    }
}

impl TaskStatus {
    fn error_or_message(&self) -> &str {
        if self.error.is_empty() { &self.message } else { &self.error }
    }
}
