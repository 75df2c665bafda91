//! The actions that a role allows, which `rswarm role ls` prints.

use crate::model::AccessRole;

macro_rules! actions {
    ($($variant:ident $name:literal $role:ident $($cluster:ident)? : $text:literal,)+) => {
        named_enum! {
            /// An operation that is subject to role-based access control.
            Action { $(#[doc = $text] $variant = $name,)+ }
        }

        impl Action {
            /// The least privileged role that allows the action.
            pub fn role(self) -> AccessRole {
                match self { $(Self::$variant => AccessRole::$role,)+ }
            }

            /// Whether the action needs its role in all namespaces.
            pub fn is_cluster_wide(self) -> bool {
                match self { $(Self::$variant => actions!(@flag $($cluster)?),)+ }
            }

            /// Describes the action as a verb phrase, such as "scale services".
            pub fn description(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }
    };
    (@flag) => { false };
    (@flag cluster) => { true };
}

actions! {
    ReadObjects "object.read" Viewer: "list and inspect objects",
    ReadNodes "node.read" Viewer: "read the status of the cluster and its nodes",
    Explain "object.explain" Viewer: "explain the state of objects",
    ReadEvents "event.read" Viewer: "read events",
    ReadMetrics "metric.read" Viewer: "read metrics and usage",
    ReadLogs "log.read" Viewer: "read logs",
    ReadEnvironment "environment.read" Operator: "read environment values",
    RestartService "service.restart" Operator: "change or restart services",
    ScaleService "service.scale" Operator: "scale services",
    PauseUpdate "service.pause" Operator: "pause and resume updates",
    RollBack "service.rollback" Operator: "roll back services",
    SignalTask "task.signal" Operator: "stop, kill and pause tasks",
    RunCronJob "cron.run" Operator: "run, suspend and resume cron jobs",
    RunBackup "backup.run" Operator: "start and cancel volume backups",
    SilenceAlerts "alert.silence" Operator: "silence alerts",
    Exec "task.exec" Editor: "run commands in containers",
    CopyFiles "task.copy" Editor: "copy files from and to containers",
    PortForward "task.port-forward" Editor: "forward ports",
    WriteService "service.write" Editor: "create, update and remove services",
    WriteStack "stack.write" Editor: "deploy, roll back and remove stacks",
    WriteCronJob "cron.write" Editor: "create, update and remove cron jobs",
    WriteNetwork "network.write" Editor: "create, update and remove networks",
    WriteFileObject "secret.write" Editor: "change secrets, configs and registry credentials",
    WriteVolume "volume.write" Editor: "create, export, move and remove volumes",
    WriteBackup "backup.write" Editor: "configure and restore volume backups",
    WriteImage "image.write" Editor: "build, load, save and remove images",
    ShareNetwork "network.share" Admin: "share networks",
    ManageGrants "grant.manage" Admin: "grant and revoke roles",
    ManageTokens "token.manage" Admin: "manage API tokens",
    ManageSyncs "sync.manage" Admin: "add, change and remove git syncs",
    ReadAudit "audit.read" Admin: "read the audit log",
    ManageUsers "user.manage" Admin cluster: "manage users",
    ManageNamespaces "namespace.manage" Admin cluster: "manage namespaces, quotas and policies",
    ManageNodes "node.manage" Admin cluster: "manage and diagnose nodes",
    ManageJoinTokens "join-token.manage" Admin cluster: "read and rotate join tokens",
    ManageCertificates "ca.manage" Admin cluster: "manage the CA and certificates",
    ManageSettings "cluster.update" Admin cluster: "change cluster settings",
    BackUpCluster "cluster.backup" Admin cluster: "back up and restore the cluster",
    ManageAutolock "cluster.autolock" Admin cluster: "read and rotate the unlock key",
    ManageAlerts "alert.manage" Admin cluster: "manage the receivers of alerts",
    ManageSharedImages "image.manage" Admin cluster: "change the images that all namespaces share",
    UseCriticalPriority "priority.critical" Admin cluster: "use priorities above 900",
    AccessHost "host.access" Admin cluster: "give containers access to their host",
}
