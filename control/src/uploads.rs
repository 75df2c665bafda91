//! Decides which [uploads](Upload) the managers keep, which a node may fetch, and which a task merges into its volume.

use crate::admission::{Request, find_release, find_service};
use crate::ids::NodeId;
use crate::model::{CopyLocation, Mount, Node, ServiceSpec, Task, TaskSpec, Upload};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The uploads of a spec, each with its volume.
pub fn of_spec(spec: &TaskSpec) -> impl Iterator<Item = (&str, &Upload)> {
    spec.mounts().filter_map(Mount::upload)
}

/// The uploads that services mount now.
pub fn current(state: &State) -> impl Iterator<Item = (&str, &Upload)> {
    state.services().flat_map(|service| of_spec(&service.spec.task))
}

/// The digests of the uploads that services mount, or would after a rollback.
pub fn retained(state: &State) -> BTreeSet<String> {
    let revisions = state.services().flat_map(|service| &service.previous).map(|revision| &revision.spec);
    let releases = state.releases().flat_map(|release| &release.set.services).map(|service| &service.spec);
    let former = revisions.chain(releases).flat_map(|spec| of_spec(&spec.task));
    former.chain(current(state)).map(|(_, upload)| upload.digest.clone()).collect()
}

/// Whether a live task of the node mounts the upload.
pub fn is_assigned(state: &State, node: NodeId, digest: &str) -> bool {
    let mut live = state.tasks_on(node).filter(|task| task.is_live());
    live.any(|task| of_spec(&task.spec).any(|(_, upload)| upload.digest == digest))
}

/// The volumes for which a task has an older upload than the service that was changed last. The task must not undo that
/// one's merge when it restarts.
pub(crate) fn superseded(state: &State, task: &Task) -> BTreeSet<String> {
    let is_superseded = |(volume, own): &(&str, &Upload)| {
        let wanted = state.services().filter_map(|service| {
            let (_, upload) = of_spec(&service.spec.task).find(|(name, _)| name == volume)?;
            Some((service.spec_version, upload.digest == own.digest))
        });
        wanted.max().is_some_and(|(_, is_same)| !is_same)
    };
    let merged = of_spec(&task.spec).filter(|(volume, _)| !volume.is_empty());
    merged.filter(is_superseded).map(|(volume, _)| volume.to_owned()).collect()
}

/// The uploads that a request would mount and that no service mounts in that way yet, each with its volume.
pub fn introduced(state: &State, request: &Request) -> Vec<(String, Upload)> {
    let specs: Vec<&ServiceSpec> = match request {
        Request::By { request, .. } | Request::WithData { request, .. } => return introduced(state, request),
        Request::CreateService { spec, .. } | Request::UpdateService { spec, .. } => vec![spec],
        Request::ApplySet(set) => set.services.iter().map(|service| &service.spec).collect(),
        Request::RollbackSet { owner, to } => {
            let release = find_release(state, owner, *to).into_iter();
            release.flat_map(|release| &release.set.services).map(|service| &service.spec).collect()
        }
        Request::RollbackService { service, to } => {
            let service = find_service(state, service).ok().and_then(|service| state.service(service.id));
            let revisions = service.into_iter().flat_map(|service| &service.previous);
            let revision = revisions.rev().find(|revision| to.is_none_or(|to| revision.number == to));
            revision.map(|revision| &revision.spec).into_iter().collect()
        }
        _ => Vec::new(),
    };
    let mut found: Vec<(String, Upload)> = Vec::new();
    for (volume, upload) in specs.into_iter().flat_map(|spec| of_spec(&spec.task)) {
        let is_same = |(name, other): (&str, &Upload)| name == volume && other == upload;
        if !current(state).any(is_same) && !found.iter().any(|(name, other)| is_same((name, other))) {
            found.push((volume.to_owned(), upload.clone()));
        }
    }
    found
}

/// The reachable nodes with a copy of the volume that tasks can mount.
pub fn holders<'a>(state: &'a State, volume: &str) -> Vec<&'a Arc<Node>> {
    let home = state.volume(volume).and_then(|volume| volume.single_home());
    let has_copy = |node: &Node| {
        state
            .reported_copies(node.id)
            .iter()
            .any(|it| it.name == volume && it.location == CopyLocation::Active)
    };
    let holds = |node: &Node| home.map_or_else(|| has_copy(node), |home| home == node.id);
    state.nodes().filter(|node| !node.status.is_lost() && holds(node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Testbed, spec, with_task};

    fn mounting(name: &str, digit: &str) -> ServiceSpec {
        let mut mount = Mount::anonymous("/code");
        if let Mount::Volume { source, upload, .. } = &mut mount {
            *source = "code".into();
            *upload = Some(Upload { path: ".".into(), digest: digit.repeat(64), ..Upload::default() });
        }
        with_task(spec(name, 1), |task| task.containers[0].mounts.push(mount))
    }

    #[test]
    fn a_former_upload_is_kept_for_a_rollback_and_is_no_longer_merged() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        testbed.service(mounting("web", "1"));
        let worker = testbed.service(mounting("worker", "1"));
        testbed.settle();
        let task = testbed.tasks(worker).remove(0);
        let node = task.node.expect("it is assigned");
        assert!(superseded(&testbed.state, &task).is_empty());
        assert!(is_assigned(&testbed.state, node, &"1".repeat(64)));
        assert!(!is_assigned(&testbed.state, node, &"2".repeat(64)));

        testbed.update(mounting("web", "2"));
        assert_eq!(superseded(&testbed.state, &task), BTreeSet::from(["code".to_owned()]));
        testbed.update(mounting("worker", "2"));
        assert_eq!(retained(&testbed.state).len(), 2);
        let rollback = Request::RollbackService { service: "web".into(), to: None };
        assert_eq!(introduced(&testbed.state, &rollback)[0].1.digest, "1".repeat(64));
    }
}
