//! The kinds of problems that `status` lists and that nodes report.

named_enum! {
    /// The kinds of problems. Their names are stable, as scripts and metrics rely on them.
    Kind {
        /// A problem with the managers, the log or the membership of the node that serves the request.
        Membership = "membership",
        /// A node is lost.
        NodeLost = "node-lost",
        /// Many nodes became unresponsive at once, and rescheduling is briefly paused.
        ManySilent = "many-silent",
        /// Tasks wait for the node that has their volume.
        VolumeAway = "volume-away",
        /// A volume has stale copies, was abandoned, or could not be moved.
        Volume = "volume",
        /// Tasks on a lost node keep their slots, and so are not replaced.
        PlaceKept = "place-kept",
        /// An image is not available, or a task could not be prepared for another reason.
        Rejected = "rejected",
        /// Tasks are crash-looping.
        CrashLoop = "crash-loop",
        /// Tasks have failed and are not restarted.
        GivenUp = "given-up",
        /// Tasks are unschedulable, or have no free addresses.
        NoPlace = "no-place",
        /// Tasks run, but are unhealthy or not ready.
        Unhealthy = "unhealthy",
        /// Tasks are slow to start.
        Slow = "slow",
        /// Running tasks have hit a limit.
        Limit = "limit",
        /// An update or a rollback is paused.
        UpdatePaused = "update-paused",
        /// An update failed, and the service is being or was rolled back.
        RolledBack = "rolled-back",
        /// A canary is inconclusive, or waits for manual promotion.
        Canary = "canary",
        /// The latest version of a Kubernetes object is not in effect.
        Manifest = "manifest",
        /// A service cannot follow its autoscaling policy.
        Autoscale = "autoscale",
        /// A run of a cron job has failed, was missed or is blocked.
        Cron = "cron",
        /// A backup has failed, is overdue or is suspended.
        Backup = "backup",
        /// A git sync has a commit that failed or is waiting to deploy, cannot read its repository, or has a stack that
        /// drifted.
        Sync = "sync",
        /// A certificate expires soon, or has expired.
        Certificate = "certificate",
        /// Clients of an HTTP route get an error.
        Route = "route",
        /// A service has more access to the cluster than its role allows.
        Access = "access",
        /// A namespace is over its quota.
        Quota = "quota",
        /// A service or cron job violates an admission policy.
        Policy = "policy",
        /// The rotation of the root certificate waits for absent nodes.
        Rotation = "rotation",
        /// A manager does not use the current unlock key, or may be locked.
        Autolock = "autolock",
        /// Alerts or heartbeats do not reach their receiver.
        Alert = "alert",
        /// A node is unresponsive, but not lost yet.
        NodeSilent = "node-silent",
        /// A manager is not a Raft voter.
        NoVote = "no-vote",
        /// A drained node still has tasks.
        Drain = "drain",
        /// A part of a daemon panicked and was restarted.
        Panic = "panic",
        /// A node's disk is nearly full. This kind and all that follow are problems of a machine.
        Disk = "disk",
        /// A node cannot exchange container traffic with another node.
        Overlay = "overlay",
        /// A node cannot open a port.
        Port = "port",
        /// A node cannot set up a network.
        Network = "network",
        /// A node's containers cannot reach other machines.
        Egress = "egress",
        /// A node's firewall blocks a port that the cluster needs.
        Firewall = "firewall",
        /// A network's subnet overlaps a route of a node.
        SubnetOverlap = "subnet-overlap",
        /// A node's kernel lacks a feature.
        Kernel = "kernel",
        /// A node cannot enforce some resource limits.
        Cgroup = "cgroup",
        /// A node's clock differs from the cluster's time.
        Clock = "clock",
        /// Another problem of a node's machine.
        Host = "host",
    }
}

impl Kind {
    /// Whether problems of this kind never belong to a namespace.
    pub(crate) fn is_cluster_wide(self) -> bool {
        self <= Self::ManySilent || self >= Self::Rotation
    }
}
