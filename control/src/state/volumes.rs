//! State accessors for volumes and their copies.

use super::State;
use crate::ids::NodeId;
use crate::model::{CopyLocation, DiskCounter, Volume, VolumeCopy, VolumeReport};
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    /// The nodes that have named volumes with local files, by id, with the volumes' names.
    pub fn volumes(&self) -> impl Iterator<Item = (NodeId, &BTreeSet<String>)> {
        self.volumes.iter().map(|(node, names)| (*node, names.as_ref()))
    }

    /// The named volumes of one node.
    pub fn volumes_on(&self, node: NodeId) -> Option<&BTreeSet<String>> {
        self.volumes.get(&node).map(AsRef::as_ref)
    }

    /// The disk counter that was last recorded for a node.
    pub(crate) fn disk_counter(&self, node: NodeId) -> Option<&DiskCounter> {
        self.disk_counters.get(&node).map(AsRef::as_ref)
    }

    /// Looks up a volume by name.
    pub fn volume(&self, name: &str) -> Option<&Arc<Volume>> {
        self.cluster_volumes.get(name)
    }

    /// The volumes whose names start with `prefix`.
    pub(crate) fn volumes_with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> {
        let from = self.cluster_volumes.range(prefix.to_owned()..).map(|(_, volume)| volume);
        from.take_while(move |volume| volume.name.starts_with(prefix))
    }

    /// The volumes whose home is this node, or that are moving to it, sorted by name.
    pub(crate) fn volumes_at(&self, node: NodeId) -> impl Iterator<Item = &Arc<Volume>> {
        let from = self.volumes_by_node.range((node, String::new())..);
        from.take_while(move |(holder, _)| *holder == node).map(|(_, name)| &self.cluster_volumes[name])
    }

    /// The volumes that are moving, sorted by name.
    pub(crate) fn moving_volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.moving_volumes.iter().map(|name| &self.cluster_volumes[name])
    }

    pub(super) fn put_volume(&mut self, volume: Arc<Volume>) {
        self.delete_volume(&volume.name);
        self.volumes_by_node.extend(node_keys(&volume));
        if volume.transfer.is_some() {
            self.moving_volumes.insert(volume.name.clone());
        }
        self.cluster_volumes.insert(volume.name.clone(), volume);
    }

    pub(super) fn delete_volume(&mut self, name: &str) {
        let Some(volume) = self.cluster_volumes.remove(name) else { return };
        for key in node_keys(&volume) {
            self.volumes_by_node.remove(&key);
        }
        self.moving_volumes.remove(name);
    }

    /// The volume copies that a node has reported in full, including their generations, sorted by name.
    pub fn reported_copies(&self, node: NodeId) -> &[VolumeCopy] {
        self.volume_reports.get(&node).map_or(&[], |report| &report.copies)
    }

    /// All volume copies on a node. A node below feature level 7 reports only names, so its copies get default values.
    pub fn copies_on(&self, node: NodeId) -> impl Iterator<Item = VolumeCopy> {
        let reported = self.reported_copies(node);
        let is_unreported = move |name: &&String| {
            let from = reported.partition_point(|copy| copy.name < **name);
            let mut matching = reported[from..].iter().take_while(|copy| copy.name == **name);
            !matching.any(|copy| copy.location == CopyLocation::Active)
        };
        let names = self.volumes_on(node).into_iter().flatten().filter(is_unreported);
        let default_copies = names.map(|name| VolumeCopy { name: name.clone(), ..VolumeCopy::default() });
        reported.iter().cloned().chain(default_copies)
    }

    /// Those of a node's [copies](Self::copies_on) that have this name.
    pub(crate) fn copies_named(&self, node: NodeId, name: &str) -> Vec<VolumeCopy> {
        let reported = self.reported_copies(node);
        let from = reported.partition_point(|copy| copy.name.as_str() < name);
        let mut copies =
            Vec::from_iter(reported[from..].iter().take_while(|copy| copy.name == name).cloned());
        let has_active = copies.iter().any(|copy| copy.location == CopyLocation::Active);
        if !has_active && self.volumes_on(node).is_some_and(|names| names.contains(name)) {
            copies.push(VolumeCopy { name: name.to_owned(), ..VolumeCopy::default() });
        }
        copies
    }

    /// Whether the nodes are known to have reported the same volumes in both states.
    pub(crate) fn shares_copies_with(&self, other: &Self) -> bool {
        self.volumes.ptr_eq(&other.volumes) && self.volume_reports.ptr_eq(&other.volume_reports)
    }

    /// All volumes as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn volume_map(&self) -> &OrdMap<String, Arc<Volume>> {
        &self.cluster_volumes
    }

    /// The nodes' volume reports as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn volume_report_map(&self) -> &OrdMap<NodeId, Arc<VolumeReport>> {
        &self.volume_reports
    }
}

fn node_keys(volume: &Volume) -> impl Iterator<Item = (NodeId, String)> {
    let target = volume.transfer.as_ref().map(|transfer| transfer.target);
    volume.home.into_iter().chain(target).map(|node| (node, volume.name.clone()))
}
