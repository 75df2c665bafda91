//! State accessors for backup policies.

use super::{Change, State};
use crate::ids::NodeId;
use crate::model::{BackupPolicy, BackupRun, FileObject, FileObjectKind};
use imbl::OrdMap;
use std::sync::Arc;

impl State {
    /// The backup policy of a volume, or the cluster's backup policy if `volume` is empty.
    pub fn backup_policy(&self, volume: &str) -> Option<&Arc<BackupPolicy>> {
        self.backup_policies.get(volume)
    }

    /// All backup policies as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn backup_policy_map(&self) -> &OrdMap<String, Arc<BackupPolicy>> {
        &self.backup_policies
    }

    /// Whether a volume's backups go to this node.
    pub(crate) fn is_backup_destination(&self, volume: &str, node: &crate::model::Node) -> bool {
        let destinations =
            self.backup_policy(volume).into_iter().flat_map(|policy| &policy.spec.destinations);
        let mut names = destinations.filter_map(|text| text.strip_prefix("node:")?.split(":/").next());
        names.any(|name| name == node.hostname || name == node.id.to_string())
    }

    /// The backup in progress for a volume, or for the cluster if `volume` is empty.
    pub fn backup_run(&self, volume: &str) -> Option<&BackupRun> {
        self.backup_policy(volume)?.run.as_ref()
    }

    /// A policy whose credentials are in this secret.
    pub(crate) fn backup_policy_using(&self, file_object: &FileObject) -> Option<&Arc<BackupPolicy>> {
        self.backup_policies()
            .find(|it| file_object.kind == FileObjectKind::Secret && it.spec.credentials == file_object.name)
    }

    /// The node on which a backup keeps the tasks of this volume stopped.
    pub(crate) fn node_quiesced_for_backup(&self, volume: &str) -> Option<NodeId> {
        self.backup_run(volume).filter(|run| run.stops_writers)?.node
    }

    /// A hint on how to restore a volume, to append to a message about its missing data; empty unless the volume may
    /// have a backup.
    pub(crate) fn restore_hint(&self, volume: &str) -> String {
        // A suspended policy may have backups even if none is recorded: a restored cluster does not know about volume
        // backups made after its own backup.
        if !self.backup_policy(volume).is_some_and(|it| it.last_stored.is_some() || !it.suspended.is_empty())
        {
            return String::new();
        }
        let home = self.volume(volume).and_then(|volume| self.node(volume.home?));
        let flag = if home.is_some_and(|home| !home.status.is_lost()) { " --replace" } else { "" };
        format!("; `rswarm volume restore {volume} latest{flag}` restores its last backup")
    }
}

impl BackupPolicy {
    /// The change that stores this policy.
    pub(crate) fn into_change(self) -> Change {
        Change::SetBackupPolicy {
            volume: self.volume.clone(),
            version: self.version,
            policy: Some(Box::new(self)),
        }
    }

    /// The change that removes this policy.
    pub(crate) fn removal_change(&self) -> Change {
        Change::SetBackupPolicy { volume: self.volume.clone(), version: self.version, policy: None }
    }
}
