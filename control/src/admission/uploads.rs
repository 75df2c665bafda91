//! Tracks the [uploaded project files](Upload) in requests: which uploads are new, and which upload is merged into each
//! volume.

use super::{Request, find_release, find_service};
use crate::level;
use crate::model::{DeclaredSet, Mount, Node, OnConflict, ServiceSpec, Upload};
use crate::rules::uploads::{mounted_uploads, newest_upload, nodes_with_copy, spec_uploads};
use crate::state::State;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// The apply set's upload for a volume. The first match wins, because a release also lists older uploads from services
/// that were not part of its deployment.
fn upload_for_volume<'a>(set: &'a DeclaredSet, volume: &str) -> Option<&'a Upload> {
    let mut uploads = set.services.iter().flat_map(|service| spec_uploads(&service.spec.task));
    uploads.find(|(name, _)| *name == volume).map(|(_, upload)| upload)
}

/// Puts the set's uploads into a service's spec, with sequence numbers that make them the newest for their volumes.
pub(super) fn assign_uploads(state: &State, set: &DeclaredSet, spec: &mut ServiceSpec) {
    for (volume, upload) in uploads_mut(spec) {
        if let Some(requested) = upload_for_volume(set, volume).filter(|_| !volume.is_empty()) {
            let next =
                |newest: &Upload| newest.sequence.saturating_add((newest.digest != requested.digest).into());
            *upload = Upload { sequence: newest_upload(state, volume).map_or(0, next), ..requested.clone() };
        }
    }
}

/// Prepares a spec for a rollback. Its uploads keep the files that containers have changed, unless the deployment that
/// is undone has overwritten such files too.
fn spec_for_rollback(state: &State, mut spec: ServiceSpec) -> ServiceSpec {
    for (volume, upload) in uploads_mut(&mut spec) {
        let undone = newest_upload(state, volume)
            .filter(|newest| !volume.is_empty() && newest.digest != upload.digest);
        upload.on_conflict = match undone.map(|undone| undone.on_conflict) {
            Some(OnConflict::Reject) => OnConflict::Keep,
            inherited => inherited.unwrap_or(upload.on_conflict),
        };
    }
    spec
}

/// Prepares an apply set for a rollback: sets the conflict policies of its uploads, and keeps nested volume mounts that
/// were added since.
pub(super) fn rollback_set(state: &State, mut set: DeclaredSet) -> DeclaredSet {
    for service in &mut set.services {
        service.spec = spec_for_rollback(state, service.spec.clone());
        let template = state.cron_job(&service.spec.name).map(|it| &it.job);
        let present = state.service_by_name(&service.spec.name).map(|it| &it.spec).or(template);
        let present = present.into_iter().flat_map(|spec| spec.task.mounts());
        let is_kept = |inner: &&Mount| {
            let previous_mounts = || service.spec.task.mounts();
            previous_mounts().any(|outer| is_nested(outer, inner))
                && previous_mounts().all(|it| it.target() != inner.target())
        };
        for mount in present.filter(is_kept).cloned().collect::<Vec<_>>() {
            for container in &mut Arc::make_mut(&mut service.spec.task).containers {
                let has_outer = container.mounts.iter().any(|outer| is_nested(outer, &mount));
                if has_outer && container.mounts.iter().all(|it| it.target() != mount.target()) {
                    container.mounts.push(mount.clone());
                }
            }
        }
    }
    set
}

/// Whether `inner` is a volume for a subpath of `outer`, mounted at that subpath. A rollback keeps such a mount,
/// because the files written to `inner` are not in `outer`.
fn is_nested(outer: &Mount, inner: &Mount) -> bool {
    let (Some(outer_name), Some(name)) = (outer.local_volume_name(), inner.local_volume_name()) else {
        return false;
    };
    let Ok(rest) = Path::new(inner.target()).strip_prefix(outer.target()) else { return false };
    match outer.upload().zip(inner.upload()) {
        Some(((_, outer), (_, inner))) => Path::new(&outer.path).join(rest) == Path::new(&inner.path),
        None => {
            Upload::is_volume(outer_name)
                && name.strip_prefix(outer_name).is_some_and(|rest| rest.starts_with('.'))
        }
    }
}

fn uploads_mut(spec: &mut ServiceSpec) -> impl Iterator<Item = (&str, &mut Upload)> {
    // Avoid `Arc::make_mut` on specs without uploads, so that they stay shared.
    let has_uploads = spec_uploads(&spec.task).next().is_some();
    let task = has_uploads.then_some(&mut spec.task).map(Arc::make_mut);
    let mounts =
        task.into_iter().flat_map(|task| &mut task.containers).flat_map(|container| &mut container.mounts);
    mounts.filter_map(|mount| match mount {
        Mount::Volume { source, upload: Some(upload), .. } => Some((source.as_str(), upload)),
        Mount::Volume { .. } | Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
    })
}

/// The uploads that a request introduces (no service mounts them yet), each with its volume.
pub fn new_uploads(state: &State, request: &Request) -> Vec<(String, Upload)> {
    let new_uploads_in_spec = |spec: &ServiceSpec| {
        let new = spec_uploads(&spec.task).filter(|own| !mounted_uploads(state).any(|other| other == *own));
        new.map(|(volume, upload)| (volume.to_owned(), upload.clone())).collect()
    };
    match request {
        Request::By { request, .. } | Request::WithOptions { request, .. } => new_uploads(state, request),
        Request::CreateService { spec, .. } | Request::UpdateService { spec, .. } => {
            new_uploads_in_spec(spec)
        }
        Request::ApplySet(set) => new_uploads_in_set(state, set),
        Request::RollbackSet { owner, to } => find_release(state, owner, *to)
            .map(|release| new_uploads_in_set(state, &rollback_set(state, release.set.clone())))
            .unwrap_or_default(),
        Request::RollbackService { service, to, .. } => {
            let Ok(service) = find_service(state, service) else { return Vec::new() };
            let Ok(Some(target)) = super::rollback::requested_target(&service, *to) else {
                return Vec::new();
            };
            let mut spec = spec_for_rollback(state, target.entry.spec.clone());
            // The node chooses the policy of a service's rollback, and an older one repeats that of the last merge.
            for (volume, upload) in uploads_mut(&mut spec) {
                let is_older =
                    |node: &&Arc<Node>| level::reported_by_node(&node.description) < level::HISTORY;
                if let Some(undone) = newest_upload(state, volume)
                    && nodes_with_copy(state, volume).iter().any(is_older)
                {
                    upload.on_conflict = undone.on_conflict;
                }
            }
            new_uploads_in_spec(&spec)
        }
        _ => Vec::new(),
    }
}

fn new_uploads_in_set(state: &State, set: &DeclaredSet) -> Vec<(String, Upload)> {
    let mut seen = BTreeSet::new();
    let is_new = |(volume, upload): &(&str, &Upload)| match *volume {
        "" => {
            seen.insert(upload.digest.clone())
                && !mounted_uploads(state).any(|(_, other)| other.digest == upload.digest)
        }
        volume => {
            seen.insert(volume.to_owned())
                && newest_upload(state, volume).is_none_or(|it| it.digest != upload.digest)
        }
    };
    let uploads = set.services.iter().flat_map(|service| spec_uploads(&service.spec.task));
    uploads.filter(is_new).map(|(volume, upload)| (volume.to_owned(), upload.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::DeclaredService;
    use crate::rules::uploads::{is_assigned, retained_digests, superseded_volumes};
    use crate::testing::{Testbed, spec, with_task};

    fn mounting(name: &str, digit: &str) -> ServiceSpec {
        let mut mount = Mount::anonymous("/code");
        if let Mount::Volume { source, upload, .. } = &mut mount {
            *source = "code".into();
            *upload = Some(Upload { path: ".".into(), digest: digit.repeat(64), ..Upload::default() });
        }
        with_task(spec(name, 1), |task| task.containers[0].mounts.push(mount))
    }

    fn deploy(testbed: &mut Testbed, names: &[&str], digit: &str) {
        let fields = BTreeSet::from(["mounts".to_owned()]);
        let networks = Vec::new();
        let declared = |name: &&str| DeclaredService {
            spec: mounting(name, digit),
            fields: fields.clone(),
            networks: networks.clone(),
        };
        let set = DeclaredSet {
            owner: "shop".into(),
            services: names.iter().map(declared).collect(),
            ..DeclaredSet::default()
        };
        testbed.submit(&Request::ApplySet(set)).expect("it is admitted");
    }

    #[test]
    fn a_volume_follows_the_last_deployment_whichever_service_restarts() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.upgrade();
        let followed = |testbed: &Testbed| {
            newest_upload(&testbed.state, "code").expect("an upload").digest[..1].to_owned()
        };
        deploy(&mut testbed, &["web", "worker"], "1");
        testbed.settle();
        let worker = testbed.state.service_by_name("worker").expect("a service").clone();
        let task = testbed.tasks(worker.id).remove(0);
        assert!(superseded_volumes(&testbed.state, &task).is_empty());
        assert_eq!(
            ["1", "2"].map(|digit| is_assigned(&testbed.state, node, &digit.repeat(64))),
            [true, false]
        );

        for digit in ["2", "3"] {
            deploy(&mut testbed, &["web"], digit);
            testbed.roll_out();
        }
        testbed.update(with_task(worker.spec.clone(), |task| task.force += 1));
        assert_eq!(superseded_volumes(&testbed.state, &task), BTreeSet::from(["code".to_owned()]));
        assert_eq!((followed(&testbed), retained_digests(&testbed.state).len()), ("3".to_owned(), 3));

        let rollback = Request::RollbackSet { owner: "shop".into(), to: None };
        assert_eq!(new_uploads(&testbed.state, &rollback).len(), 1);
        testbed.submit(&rollback).expect("it is admitted");
        assert_eq!(followed(&testbed), "2");
        deploy(&mut testbed, &["worker"], "1");
        assert_eq!(followed(&testbed), "1");
    }
}
