//! Data: containers find their rows, and backups stay worth having.

use super::Oracle;
use crate::files::volume_key;
use crate::history::{Key, NAS, Step};
use crate::law::{Cause, Law};
use crate::meetings::object_of;
use crate::observation::{Container, Reply, Snapshot, Spec};
use crate::verb::Verb;
use std::collections::BTreeSet;
use std::time::Duration;

const MOVE_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Volumes {
    /// The volumes that have a backup outside the cluster.
    pub off_site: BTreeSet<String>,
    pub mounted: BTreeSet<String>,
    /// The volumes that any spec has had.
    named: BTreeSet<String>,
    /// The volumes whose deletion is pending.
    terminating: BTreeSet<String>,
    /// Until when a move that nobody has waited for may restart containers.
    pub moving_until: Duration,
    /// The volumes that have had several tasks, and so may have a copy on each node (storage.md).
    pub per_node: BTreeSet<String>,
    /// Whether the cluster was restored, and no user has asked for backups since.
    pub are_backups_held: bool,
}

impl Volumes {
    pub(super) fn record_request(&mut self, step: &Step, now: Duration) {
        match step.verb {
            Verb::KubectlDeleteClaim => drop(self.terminating.insert(format!("{}-data", step.target))),
            Verb::VolumeMove if step.has(Key::Detach) => self.moving_until = now + MOVE_TIME,
            Verb::Restore => self.are_backups_held = true,
            Verb::BackupSet | Verb::BackupResume | Verb::ClusterResume => self.are_backups_held = false,
            _ => {}
        }
    }
}

impl Oracle {
    pub(super) fn record_mount(
        &mut self,
        request: Option<&Step>,
        service: &str,
        old: Option<&Spec>,
        new: &Spec,
    ) {
        let Some(volume) = &new.volume else { return };
        self.volumes.named.insert(volume.clone());
        // Under Compose's and Kubernetes' rules, replicas share one copy.
        let words = self.meetings.words_of(service);
        let follows_swarm = [Verb::StackDeploy, Verb::Push, Verb::ServiceCreate, Verb::DockerCreate]
            .iter()
            .any(|verb| words.contains(verb.word()));
        if new.replicas.is_none() || follows_swarm && (new.replicas > Some(1) || new.is_autoscaled) {
            self.volumes.per_node.insert(volume.clone());
        }
        let left = old
            .and_then(|old| old.volume.clone())
            .filter(|left| left != volume && self.volumes.mounted.contains(left));
        self.command.left_volumes.extend(left.filter(|_| request.is_some() && !self.machines.is_restored));
    }

    /// A resumed cluster knows of no backups but those of its policies, and says which volumes it starts empty. Resuming it
    /// again also starts those empty that have been waiting since (recovery.md).
    pub(super) fn record_resumption(&mut self, step: &Step, reply: &Reply) {
        let is_announced = |volume: &String| reply.text.contains(&format!("volume {volume} was waiting"));
        self.volumes.off_site.retain(|volume| !is_announced(volume));
        if step.verb != Verb::ClusterResume || !self.machines.is_restored {
            return;
        }
        let is_first = self.volumes.are_backups_held;
        let machines = &self.machines;
        let is_missing = |node: &String| machines.was_restored_without_node && machines.off.contains(node);
        self.volumes.off_site.retain(|volume| {
            let has_copy =
                self.previous.volumes.get(volume).is_some_and(|homes| !homes.iter().all(is_missing));
            has_copy || is_first && self.previous.backup_destinations.contains_key(volume)
        });
    }

    pub(super) fn check_volume_switches(&mut self, step: &Step, reply: &Reply) {
        for volume in std::mem::take(&mut self.command.left_volumes) {
            // `status` has said that applying a workload's manifest resets the mounts that a rollback has restored.
            let is_announced = step.uses_kubectl()
                && self.previous.problems.iter().any(|problem| problem.contains("(mounts"));
            let holds = reply.text.contains(&volume) || is_announced;
            self.check(Law::AnnouncesSwitch, &volume, Cause::Command(step.verb), holds, || {
                format!("{volume} is left behind without a warning")
            });
        }
    }

    pub(super) fn record_pushed_volume(&mut self, step: &Step) {
        if step.verb == Verb::SyncRm {
            // The next sync does not manage the stacks that have left the repository.
            let orphans = self.ledger.services.iter_mut().filter(|(name, record)| {
                record.cause == Cause::Sync && !self.repository.contains_key(object_of(name))
            });
            orphans.for_each(|(_, record)| record.cause = Cause::Command(Verb::SyncRm));
        }
        let Some(key) = volume_key(step).filter(|_| step.verb == Verb::Push && !self.machines.is_restored)
        else {
            return;
        };
        let source = step.source_stack().unwrap_or_else(|| step.target.clone());
        let Some(file) = self.repository.get(&source).cloned() else { return };
        let is_occupied = source != step.target && self.record(&step.service(Key::Web)).spec.is_some();
        let web = self.record(&file.service(Key::Web));
        let synced = web.spec.clone().filter(|spec| {
            spec.pending.is_none() && web.cause == Cause::Sync && !web.answers.is_empty() && !is_occupied
        });
        let has_data =
            synced.and_then(|spec| spec.volume).is_some_and(|old| self.volumes.mounted.contains(&old));
        let new = format!("{}_{key}", step.target);
        if has_data && !self.volumes.named.contains(&new) {
            self.command.empty_volume = Some(new);
        }
    }

    /// Nobody reads the warnings of a sync, so it asks first (git.md).
    pub(super) fn check_confirmation(&mut self, step: &Step) {
        if let Some(volume) = self.command.empty_volume.take() {
            let holds = !self.volumes.named.contains(&volume);
            self.check(Law::ConfirmsSwitch, &step.target, Cause::Sync, holds, || {
                format!("{volume} starts empty without a confirmation")
            });
        }
    }

    pub(super) fn check_deletion(&mut self, volume: &str) {
        self.volumes.terminating.remove(volume);
        self.volumes.mounted.remove(volume);
        let is_unused = self.services().all(|(_, spec)| spec.volume.as_deref() != Some(volume));
        self.check(Law::FindsRows, volume, Cause::Command(Verb::KubectlDeleteClaim), is_unused, || {
            format!("{volume} is deleted, although a service mounts it")
        });
    }

    pub(super) fn check_deleted_rows(&mut self, volume: &str) {
        // A backup from before the deletion does not know of it.
        let holds = self.machines.is_restored;
        self.check(Law::StaysDeleted, volume, Cause::Command(Verb::KubectlDeleteClaim), holds, || {
            format!("{volume} has its rows again")
        });
    }

    /// Whether a service can start without a user choosing among copies of its volume.
    pub(super) fn has_data(&self, spec: &Spec) -> bool {
        spec.volume
            .as_ref()
            .is_none_or(|volume| !self.machines.is_restored && !self.volumes.per_node.contains(volume))
    }

    pub(super) fn count_mount(&mut self, container: &Container) {
        if let Some(volume) = self.record(&container.service).spec.clone().and_then(|spec| spec.volume)
            && !self.volumes.per_node.contains(&volume)
        {
            *self.verdicts.applied.entry(Law::FindsRows).or_default() += 1;
            if self.has_met(&volume, Verb::KubectlDeleteClaim) {
                *self.verdicts.applied.entry(Law::StaysDeleted).or_default() += 1;
            }
            self.volumes.mounted.insert(volume);
        }
    }

    pub(super) fn check_missing_rows(&mut self, volume: &str, is_reported: bool) {
        if self.volumes.per_node.contains(volume) || self.volumes.terminating.remove(volume) {
            return;
        }
        let mut declarations = self
            .ledger
            .services
            .values()
            .filter(|record| record.spec.as_ref().is_some_and(|spec| spec.volume.as_deref() == Some(volume)))
            .filter_map(|record| record.declaration.as_ref());
        let has_policy = self.previous.backup_destinations.contains_key(volume)
            || declarations.any(|step| step.has(Key::Backup));
        // If the disks are gone and no policy leads to a backup of the volume, nothing can know that it had rows.
        // The same holds for the disk of a missing node, once a user has chosen to go on without it (recovery.md).
        let is_given_up = self.machines.was_restored_without_node && !self.volumes.are_backups_held;
        let is_forgotten = (self.machines.has_lost_disks || is_given_up)
            && !(self.volumes.off_site.contains(volume) && has_policy);
        let cause = if self.machines.is_restored { Cause::Command(Verb::Restore) } else { Cause::Unknown };
        let note = if self.machines.has_lost_disks {
            ", whose disk is lost"
        } else if self.machines.was_restored_without_node {
            ", after a restore without a node"
        } else {
            ""
        };
        self.check(Law::FindsRows, volume, cause, is_reported || is_forgotten, || {
            format!("a container has started without rows of {volume}{note}")
        });
    }

    pub(super) fn check_stored_backup(&mut self, volume: String, destination: &str) {
        if self.machines.is_restored {
            let holds = !self.volumes.are_backups_held;
            self.check(Law::HoldsBackups, &volume, Cause::Command(Verb::Restore), holds, || {
                format!("{volume} was backed up to {destination}")
            });
        }
        if node_with_backups(destination).is_none() {
            self.volumes.off_site.insert(volume);
        }
    }

    pub(super) fn check_backup_places(&mut self, step: &Step, reply: &Reply, snapshot: &Snapshot) {
        if self.volumes.are_backups_held && !snapshot.backup_destinations.is_empty() {
            *self.verdicts.applied.entry(Law::HoldsBackups).or_default() += 1;
        }
        for (volume, destination) in &snapshot.backup_destinations {
            let Some((node, homes)) = node_with_backups(destination).zip(snapshot.volumes.get(volume)) else {
                continue;
            };
            let is_beside_backups = homes.iter().all(|home| home == node);
            if is_beside_backups && self.ledger.warned_volumes.insert(volume.clone()) {
                let mut lines = reply.text.lines().chain(snapshot.problems.iter().map(String::as_str));
                let is_told = lines.any(|line| {
                    line.contains(volume) && line.contains("backup") && !line.contains("have no password")
                });
                self.check(Law::BackupElsewhere, volume, Cause::Command(step.verb), is_told, || {
                    format!("{volume} and its backups are on {node}")
                });
            }
        }
    }
}

/// The node whose own disk has the backups of a destination.
fn node_with_backups(destination: &str) -> Option<&str> {
    let place = destination.strip_prefix("node:")?;
    let (node, directory) = place.split_once(':').unwrap_or((place, ""));
    (directory != NAS).then_some(node)
}
