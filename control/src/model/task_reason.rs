//! Reason codes of task statuses. As in Kubernetes, code acts on the reason, and the message is for people.

declare! {
    /// The reason code for a task's error, or for its message if there is no error. Reported by the task's node.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum TaskReason [level 7] {
        /// The task's preparation or start is waiting for a file system, a volume or an upload.
        Blocked = "Blocked",
        /// The health check has failed, and has not succeeded yet.
        StartupProbeFailed = "StartupProbeFailed",
        /// The health check has reached its failure threshold.
        Unhealthy = "Unhealthy",
        /// The readiness probe has reached its failure threshold.
        NotReady = "NotReady",
        /// The running task could not be given its new limits or files.
        UpdateRejected = "UpdateRejected",
        /// The container hit its memory limit, or its machine ran out of memory.
        OutOfMemory = "OOMKilled",
        /// A container has exited, and waits for its restart in place.
        Restarting = "CrashLoopBackOff",
        /// An init container is running.
        Initializing = "Initializing",
        /// An image could not be pulled.
        PullFailed = "ErrImagePull",
    }
}

impl TaskReason {
    /// The reasons whose messages end with the output of a probe, which may contain secrets.
    pub const PROBE_FAILURES: [Self; 3] = [Self::StartupProbeFailed, Self::Unhealthy, Self::NotReady];

    /// The beginning of this reason's messages. It cannot change while [feature level 6](crate::model::legacy) is supported.
    pub fn message_prefix(self) -> &'static str {
        match self {
            Self::Blocked => "waiting for ",
            Self::StartupProbeFailed => "not healthy yet: ",
            Self::Unhealthy => "unhealthy container",
            Self::Restarting => "restarting container ",
            Self::Initializing => "running init container ",
            Self::PullFailed => "cannot pull ",
            Self::NotReady => "not ready: ",
            Self::UpdateRejected => "has not been given ",
            Self::OutOfMemory => "killed by the kernel: out of memory",
        }
    }
}

declare! {
    /// What a pending task needs in order to be placed. The names are metric label values. If nodes are excluded
    /// for different reasons, the earliest variant wins, because that node came closest to fitting.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum PendingReason [level 7] {
        /// The task needs a node that has its volumes.
        Volume = "volume",
        /// The task needs a free host port.
        Port = "port",
        /// The task needs a node with enough unreserved memory.
        Memory = "memory",
        /// The task needs a node with enough unreserved CPUs.
        Cpus = "cpus",
        /// The task needs a node with enough unreserved generic resources.
        Resources = "resources",
        /// The task needs a node that is below the service's maximum of replicas per node.
        MaxPerNode = "max-per-node",
        /// The task needs a node without disk pressure.
        Disk = "disk",
        /// The task needs a node that has its devices.
        Device = "device",
        /// The task needs a node whose taints it tolerates.
        Taint = "taint",
        /// The task needs a node with a platform that its image supports.
        Platform = "platform",
        /// The task needs a node that satisfies its constraints.
        Constraint = "constraint",
        /// The task needs a node whose rswarm version supports its options.
        Version = "version",
        /// The task needs a node that is ready and active.
        Node = "node",
        /// The task needs capacity in its namespace's quota.
        Quota = "quota",
        /// The task needs something else, such as an IP address or a node that satisfies an affinity rule.
        Other = "other",
    }
}
