//! Changes to volumes and their copies.

use super::Transaction;
use crate::model::{DiskCounter, Volume, VolumeReport};
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn set_volume(
        &mut self,
        name: &str,
        version: u64,
        volume: Option<&Volume>,
        restart: bool,
    ) -> Result<(), StaleProposal> {
        let existing = self.state.volume(name).map_or(0, |existing| existing.version);
        // Also accept this log entry's index as the version: an earlier change in the same proposal may have set it,
        // and the proposer cannot know the index in advance.
        if existing != version && existing != self.index {
            return stale_error(format!("volume {name} has changed"));
        }
        let Some(volume) = volume else {
            self.state.delete_volume(name);
            return Ok(());
        };
        let recorded = self.state.volume(name).map_or(0, |existing| existing.restart_before);
        let restart_before = if restart { self.index } else { recorded };
        let volume = Volume { name: name.to_owned(), version: self.index, restart_before, ..volume.clone() };
        self.state.put_volume(Arc::new(volume));
        Ok(())
    }

    pub(super) fn record_volume_copies(&mut self, report: &VolumeReport) -> Result<(), StaleProposal> {
        if report.copies.is_empty() || self.state.node(report.node).is_none() {
            self.state.change_copies(report.node, |state| drop(state.volume_reports.remove(&report.node)));
        } else {
            self.state.put_volume_report(Arc::new(report.clone()));
        }

        let waiting = self.state.cluster().filter(|_| self.state.awaits_volume_report(report.node));
        let Some(version) = waiting.map(|cluster| cluster.meta.version) else { return Ok(()) };
        self.update_cluster(version, |cluster| {
            if let Some(holds) = &mut cluster.holds {
                holds.unreported.remove(&report.node);
            }
        })
    }

    pub(super) fn record_disk_counters(&mut self, counters: &[DiskCounter]) {
        for counter in counters {
            if self.state.node(counter.node).is_some() {
                self.state.disk_counters.insert(counter.node, Arc::new(*counter));
            }
        }
    }

    /// Forgets in-progress volume moves when a new cluster is forced from a possibly outdated state. The moves are not
    /// aborted: they may have completed since, so their source copies must stay sealed against use.
    pub(super) fn forget_volume_moves(&mut self) {
        let moving_volumes: Vec<_> = self.state.moving_volumes().cloned().collect();
        for volume in moving_volumes {
            let volume = Volume { transfer: None, version: self.index, ..Volume::clone(&volume) };
            self.state.put_volume(Arc::new(volume));
        }
    }
}
