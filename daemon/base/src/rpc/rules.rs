//! The authorization rule for each gRPC method. Methods that are not listed here are rejected.
//!
//! The action listed here is the minimum permission that a call needs in its namespace. Handlers and admission also
//! check access to the individual objects.

use rswarm_control::rules::access::Action;

/// The clients that may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A call about this machine, allowed only for clients connected directly to this daemon.
    Local(Action),
    /// A call about the cluster, which other nodes may forward.
    Cluster(Action),
    /// A forwardable call that any authenticated client may make.
    Authenticated,
    /// A forwardable call that even a client without credentials may make.
    Login,
    /// A call between nodes.
    Nodes(Nodes),
}

/// The nodes that may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// Any client of the control port: the call checks a join token itself.
    Joining,
    /// Nodes that are members now.
    Members,
    /// The same on a manager. A worker, which does not know the members, accepts any certificate of this cluster.
    PossibleMembers,
    /// Nodes with a certificate of this cluster, unless this node knows that they were removed.
    Certified,
    /// Nodes that are managers now.
    Managers,
    /// Current members of the Raft group. A demoted manager remains a member until its vote is removed.
    RaftMembers,
}

impl Rule {
    /// The rule for a gRPC path.
    pub fn of(path: &str) -> Option<Self> {
        let call = path.strip_prefix("/rswarm.v1.")?.split_once('/')?;
        match call {
            ("Accounts", "WhoAmI" | "ListApiAddresses" | "CreateLoginLink") => Some(Self::Authenticated),
            (
                "Login",
                "GetLoginInfo" | "StartOidcLogin" | "LogIn" | "LogInBrowser" | "RenewLogin" | "LogOut",
            ) => Some(Self::Login),
            _ => allowed_nodes(call)
                .map(Self::Nodes)
                .or_else(|| cluster_action(call).map(Self::Cluster))
                .or_else(|| local_action(call).map(Self::Local)),
        }
    }

    /// The action that the caller must be permitted to perform, if the rule requires one.
    pub fn action(self) -> Option<Action> {
        match self {
            Self::Local(action) | Self::Cluster(action) => Some(action),
            Self::Authenticated | Self::Login | Self::Nodes(_) => None,
        }
    }

    /// Whether a node may make the call on behalf of a client.
    pub fn is_forwardable(self) -> bool {
        matches!(self, Self::Cluster(_) | Self::Authenticated | Self::Login)
    }
}

fn allowed_nodes(call: (&str, &str)) -> Option<Nodes> {
    Some(match call {
        ("Join", "IssueCertificate" | "CancelJoin") => Nodes::Joining,
        ("Raft", "Call" | "Append" | "Snapshot") => Nodes::RaftMembers,
        ("Dispatcher", "Session") => Nodes::PossibleMembers,
        ("Dispatcher", "Goodbye" | "ListNeededImages") => Nodes::Members,
        ("Webhooks", "Deliver") | ("WebUi", "Relay") => Nodes::Members,
        ("Agent", "TaskLogs" | "Enter" | "Ask" | "Peers" | "Throughput" | "Use" | "FindImage")
        | ("Agent", "ListLogs" | "CopyImage" | "RemoveVolumes" | "MeasureVolumes" | "ExportVolume")
        | ("ApiListener", "GetListenerReport")
        | ("Audit", "AppendAuditRecords")
        | (
            "BackupAgent",
            "RunVolumeBackup" | "CancelVolumeBackup" | "DownloadVolumeBackup" | "MeasureBackupSpace",
        )
        | ("UploadTransfer", "Compare" | "Pull" | "WasSubmitted") => Nodes::Managers,
        ("Blobs", "Turn" | "Have" | "Fetch") => Nodes::Certified,
        // The handler further restricts this to managers, and to nodes that a manager has granted access to the
        // repository.
        ("BackupStore", "GrantRepository" | "UseRepository") => Nodes::Certified,
        // The handler further restricts this to managers, and to nodes with a task that mounts the files.
        ("UploadTransfer", "Fetch") => Nodes::Certified,
        // The handler further restricts this to the target node of the volume move.
        ("VolumeTransfer", "Pull") => Nodes::Certified,
        _ => return None,
    })
}

fn cluster_action(call: (&str, &str)) -> Option<Action> {
    use Action::*;
    Some(match call {
        ("Accounts", "ListUsers" | "AddUser" | "ResetUser" | "RemoveUser") => ManageUsers,
        ("Accounts", "DisableUser" | "EnableUser") => ManageUsers,
        ("Accounts", "ListGrants" | "GrantRole" | "RevokeRole") => ManageGrants,
        ("Accounts", "ListTokens" | "CreateToken" | "RemoveToken") => ManageTokens,
        ("Accounts", "GetAccessSettings" | "UpdateAccessSettings") => ManageSettings,
        ("Audit", "ListAuditRecords") => ReadAudit,
        ("Autolock", "GetUnlockKey" | "ChangeAutolock" | "ListPendingManagers") => ManageAutolock,
        ("Backups", "ListBackupPolicies" | "WatchBackup" | "ListBackupSnapshots") => ReadObjects,
        ("Backups", "ChangeBackupPolicy" | "ResumeCluster") => RunBackup,
        ("Backups", "RestoreVolumeBackup" | "VerifyVolumeBackup") => WriteBackup,
        ("Control", "GetCluster" | "ListNodes" | "GetInternalCa") => ReadNodes,
        ("Control", "ListServices" | "ListTasks" | "ListNetworks" | "ListContents") => ReadObjects,
        ("Control", "ListRoutes" | "ListSets" | "ListClusterVolumes" | "WatchService") => ReadObjects,
        ("Control", "MeasureVolumes") => ReadMetrics,
        ("Control", "Logs" | "SearchLogs") => ReadLogs,
        ("Control", "CountProblems") => ReadObjects,
        ("Control", "UpdateService" | "Rebalance") => RestartService,
        ("Control", "RollbackService") => RollBack,
        ("Autoscaling", "ScaleService") | ("Control", "ChangeProject") => ScaleService,
        ("Autoscaling", "SetAutoscale") => WriteService,
        ("Control", "PauseUpdate") | ("Canaries", "PromoteCanary") => PauseUpdate,
        ("Control", "CreateService" | "RemoveService") => WriteService,
        ("Control", "CreateNetwork" | "UpdateNetwork" | "RemoveNetwork") => WriteNetwork,
        ("Control", "AddPayload" | "CreateContent" | "UpdateContent" | "RemoveContent") => WriteFileObject,
        ("Control", "ApplySet" | "RollbackSet" | "RemoveSet") => WriteStack,
        ("Control", "RemoveSetVolumes" | "ChangeVolume" | "ExportVolume") => WriteVolume,
        ("Control", "UpdateCluster") => ManageSettings,
        ("Control", "RenewCertificates" | "RotateRoot" | "EndRotation" | "WatchRotation") => {
            ManageCertificates
        }
        ("Control", "GetJoinTokens" | "RotateJoinToken") => ManageJoinTokens,
        ("Control", "UpdateNode" | "RemoveNode" | "Leave") => ManageNodes,
        ("Syncs", "ListSyncs" | "ListSyncPolls") => ReadObjects,
        ("Syncs", "PauseSync") => PauseUpdate,
        ("Syncs", "DiffSync" | "PollSync" | "ResumeSync" | "RollbackSync") => WriteStack,
        ("Syncs", "PlanSync" | "AddSync" | "UpdateSync" | "RemoveSync") => ManageSyncs,
        ("CronJobs", "ListCronJobs") => ReadObjects,
        ("CronJobs", "RunCronJob" | "SuspendCronJob") => RunCronJob,
        ("CronJobs", "CreateCronJob" | "UpdateCronJob" | "RemoveCronJob") => WriteCronJob,
        ("Alerts", "ListSilences") => ReadObjects,
        ("Alerts", "AddSilence" | "RemoveSilence") => SilenceAlerts,
        ("Alerts", "ListReceivers" | "AddReceiver" | "RemoveReceiver" | "TestReceiver") => ManageAlerts,
        ("EventLog", "Events") => ReadEvents,
        ("Insight", "Why") => Explain,
        ("Insight", "GetStackSource") => WriteStack,
        ("Insight", "Usage") => ReadMetrics,
        ("Insight", "Rehearse" | "ApplyPlan") => RestartService,
        ("Insight", "LookUpImage") | ("Registries", "LookUp") => WriteImage,
        ("Insight", "Doctor") => ManageNodes,
        ("Kubernetes", "GetView") => ReadObjects,
        // The handler requires the editor role, unless the write has the effect of an operator's command.
        ("Kubernetes", "WriteObjects") => RestartService,
        ("Namespaces", "ListNamespaces") => ReadObjects,
        ("Namespaces", "GetNamespaceUsage") => ReadMetrics,
        ("Namespaces", "ChangeNamespace" | "SetClusterPolicy") => ManageNamespaces,
        ("NetworkShares", "SetNetworkShare") => ShareNetwork,
        ("Tasks", "Ask") => ReadObjects,
        ("Tasks", "Evict") => SignalTask,
        ("Tasks", "Enter") => Exec,
        _ => return None,
    })
}

fn local_action(call: (&str, &str)) -> Option<Action> {
    use Action::*;
    Some(match call {
        ("Builds", "Build" | "Replicate" | "ListCache" | "PruneCache") => WriteImage,
        ("Containers", "ListContainers" | "Ask") => ReadObjects,
        ("Containers", "WatchContainers" | "WatchActivity") => ReadEvents,
        ("Containers", "TaskLogs") => ReadLogs,
        ("Containers", "StopContainer") => SignalTask,
        ("Containers", "Enter") => Exec,
        ("Local", "Status") => ReadNodes,
        ("Local", "ListImages" | "InspectImages" | "ListVolumes") => ReadObjects,
        ("Local", "PullImage" | "PushImage" | "LoadImage" | "SaveImages") => WriteImage,
        ("Local", "TagImage" | "RemoveImage" | "PruneImages") => WriteImage,
        ("Local", "CreateVolume" | "RemoveVolume" | "ImportVolume") => WriteVolume,
        ("Local", "SnapshotVolume" | "RestoreVolume" | "RemoveSnapshot") => WriteVolume,
        ("Local", "Login" | "Logout" | "ShareLogins") => WriteFileObject,
        ("Local", "Init" | "Join" | "Leave" | "PrepareShutdown" | "Rejoin" | "Doctor") => ManageNodes,
        ("Local", "Backup" | "Restore" | "RestoreSnapshot") => BackUpCluster,
        ("ManagerLock", "Unlock") => ManageAutolock,
        ("Uploads", "GetManifest" | "PutManifest" | "PutBlobs" | "Replicate" | "Compare") => WriteVolume,
        _ => return None,
    })
}
