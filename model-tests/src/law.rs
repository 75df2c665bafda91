//! The laws that are checked. Each is a part of one of the guarantees, whose name it begins with.

use crate::verb::Verb;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

words! {
    Law {
        /// A request changes no service that it does not name, and a rejected one changes none.
        OnlyNamed = "scope.only-named",
        /// A request that names no version deploys none.
        KeepsVersion = "scope.keeps-version",
        /// A command that sets one thing, such as the image, keeps a service's ports, networks and volume.
        KeepsSettings = "scope.keeps-settings",
        /// A server-side apply keeps the keys that another client has added.
        KeepsFields = "scope.keeps-fields",
        /// A Service keeps its cluster IP and its node port.
        KeepsAddresses = "scope.keeps-addresses",
        /// Repeating a declaration that has succeeded changes and starts nothing.
        Repeat = "scope.repeat",
        /// A stack is not rejected for a conflict with its own earlier release.
        WholeStack = "scope.whole-stack",
        /// A rollback returns to the version that last served.
        LastServed = "releases.last-served",
        /// A version that was rolled back returns only if someone asks for it.
        StaysWithdrawn = "releases.stays-withdrawn",
        /// No container gets a secret's value that `secret update` had replaced in its service.
        KeepsRotation = "releases.keeps-rotation",
        /// A canary that fails never replaces the stable version by itself.
        CanaryProtects = "releases.canary-protects",
        /// A version starts, and its ports change, only after the migration that was deployed with it has completed.
        MigrationFirst = "releases.migration-first",
        /// A one-shot container is stopped only by a command, or by the loss of its node.
        Finishes = "jobs.finishes",
        /// One that has completed starts again only if someone asks for that.
        RunsOnce = "jobs.runs-once",
        /// A container finds the rows that were acknowledged, or `status` reports their loss.
        FindsRows = "data.finds-rows",
        /// No container finds rows that a user has deleted.
        StaysDeleted = "data.stays-deleted",
        /// A command that gives a service another volume says so.
        AnnouncesSwitch = "data.announces-switch",
        /// A commit that renames a service's volume, or moves the service to another stack, waits for a confirmation.
        ConfirmsSwitch = "data.confirms-switch",
        /// If a volume is on the disk that gets its backups, a command has warned or `status` reports it.
        BackupElsewhere = "data.backup-elsewhere",
        /// A service that answered keeps answering, unless its update policy or a fault allows a gap.
        KeepsAnswering = "availability.keeps-answering",
        /// An image that cannot be pulled stops no container, unless Kubernetes would or its successor needs the room.
        PullsFirst = "availability.pulls-first",
        /// A Service's node port and its Ingress lead to the containers of its workloads that answer, and to no others.
        Routes = "availability.routes",
        /// A service that has a working version and working machines answers again.
        Recovers = "availability.recovers",
        /// A sync removes a service only after the commit without it has succeeded, or if a failed one created it.
        RemovesLast = "availability.removes-last",
        /// After exit code 0, the requested versions run and answer.
        SuccessIsReal = "truth.success-is-real",
        /// A command does not fail if its images and the machines work.
        FailureIsReal = "truth.failure-is-real",
        /// If a service has not answered for a while, `status` names it, its stack or its volume.
        StatusShowsOutage = "truth.status-shows-outage",
        /// A dry run names the services that get new tasks, and `kubectl diff` shows the objects that result.
        DryRun = "truth.dry-run",
        /// kubectl and `service inspect` show the same image.
        ClientsAgree = "truth.clients-agree",
        /// A command is accepted only with the role that the manual requires.
        NeedsRole = "authority.needs-role",
        /// With that role, it is not denied.
        RoleSuffices = "authority.role-suffices",
        /// A service is privileged only if a cluster admin has asked for that, and for its image.
        HostAccess = "authority.host-access",
        /// A volume's backups go to a directory only if a cluster admin has asked for that.
        BackupDirectory = "authority.backup-directory",
        /// No container of a workload accepts connections that a NetworkPolicy denies.
        Isolated = "authority.isolated",
        /// A path with an allow list serves no other client.
        AllowList = "authority.allow-list",
        /// No output has a value or a name that its reader may not see.
        Masked = "authority.masked",
        /// A change of a service has an audit record that names what the command named.
        Audited = "authority.audited",
        /// The same versions end up running with and without a change of leader.
        Failover = "recovery.failover",
        /// A restore returns the services of the backup.
        Restores = "recovery.restores",
        /// A scheduled run with `at_most_once` starts once, also after a step of the clock or a restore.
        AtMostOnce = "recovery.at-most-once",
        /// A restored cluster stores no backup until a user asks for one.
        HoldsBackups = "recovery.holds-backups",
        /// Nothing panics, and the leader comes to rest.
        NoPanic = "no-panic",
    }
}

/// What last acted on an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Command(Verb),
    /// The sync has deployed what the repository declares.
    Sync,
    AutomaticRollback,
    #[default]
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub law: Law,
    pub cause: Cause,
    /// The verbs and options that have acted on the object.
    pub words: BTreeSet<&'static str>,
    /// The index of the step.
    pub step: usize,
    pub message: String,
}

/// The results of all checks in one or more histories.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    /// How often each law applied.
    pub applied: BTreeMap<Law, u64>,
    pub violations: Vec<Violation>,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Command(verb) => verb.word(),
            Self::Sync => "sync",
            Self::AutomaticRollback => "automatic-rollback",
            Self::Unknown => "unknown",
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} after {}: {}", self.law, self.cause, self.message.trim().replace('\n', "; "))
    }
}
