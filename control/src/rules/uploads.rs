//! Decides which [uploads](Upload) the managers keep, which a node may fetch, and which a task merges into its volume.

use crate::ids::NodeId;
use crate::model::{CopyLocation, Mount, Node, Task, TaskSpec, Upload};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The uploads that a task spec mounts, each with the name of its volume.
pub fn spec_uploads(spec: &TaskSpec) -> impl Iterator<Item = (&str, &Upload)> {
    spec.mounts().filter_map(Mount::upload)
}

/// The uploads that services and cron jobs mount now.
pub fn mounted_uploads(state: &State) -> impl Iterator<Item = (&str, &Upload)> {
    let specs = state.services().map(|service| &service.spec).chain(state.cron_jobs().map(|cron| &cron.job));
    specs.flat_map(|spec| spec_uploads(&spec.task))
}

/// The digests of the uploads that services mount, or would after a rollback.
pub fn retained_digests(state: &State) -> BTreeSet<String> {
    let revisions = state.services().flat_map(|service| &service.previous).map(|revision| &revision.spec);
    let releases = state.releases().flat_map(|release| &release.set.services).map(|service| &service.spec);
    let previous = revisions.chain(releases).flat_map(|spec| spec_uploads(&spec.task));
    previous.chain(mounted_uploads(state)).map(|(_, upload)| upload.digest.clone()).collect()
}

/// Whether a live task of the node mounts the upload.
pub fn is_assigned(state: &State, node: NodeId, digest: &str) -> bool {
    let mut live = state.tasks_on(node).filter(|task| task.is_live());
    live.any(|task| spec_uploads(&task.spec).any(|(_, upload)| upload.digest == digest))
}

/// The current upload for a volume: the most recently deployed one among those that services mount.
pub(crate) fn newest_upload<'a>(state: &'a State, volume: &str) -> Option<&'a Upload> {
    mounted_uploads(state)
        .filter(|(name, _)| *name == volume)
        .map(|(_, upload)| upload)
        .max_by_key(|upload| upload.sequence)
}

/// The volumes for which a newer upload than the task's exists. The task must not overwrite that newer upload.
pub(crate) fn superseded_volumes(state: &State, task: &Task) -> BTreeSet<String> {
    let is_superseded = |(volume, upload): &(&str, &Upload)| {
        !volume.is_empty()
            && newest_upload(state, volume).is_some_and(|newest| newest.digest != upload.digest)
    };
    spec_uploads(&task.spec).filter(is_superseded).map(|(volume, _)| volume.to_owned()).collect()
}

/// The nodes with a copy of the volume that tasks can mount.
pub fn nodes_with_copy<'a>(state: &'a State, volume: &str) -> Vec<&'a Arc<Node>> {
    let home = state.volume(volume).and_then(|volume| volume.single_scope_home_node());
    let has_copy = |node: &Node| {
        state
            .reported_copies(node.id)
            .iter()
            .any(|it| it.name == volume && it.location == CopyLocation::Active)
    };
    state.nodes().filter(|node| home.map_or_else(|| has_copy(node), |home| home == node.id)).collect()
}
