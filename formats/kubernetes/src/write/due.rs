//! Deferred work that the leader performs after a write: delayed rollouts and pending deletions. It is derived from
//! timestamps in the manifests, so it survives a leader change.

use super::deletion::find_storage_consumer;
use super::through::{NativeChange, is_behind};
use super::{Write, expiry, key_of};
use crate::status;
use rswarm_control::admission::Request;
use rswarm_control::model::Manifest;
use rswarm_control::reconcile::namespaces::{NamespaceAction, remaining_objects};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the rollout of a changed ConfigMap or Secret waits for further writes.
const ROLLOUT_DELAY: Duration = Duration::from_secs(2);
/// How long a deleted namespace keeps its objects, as in Kubernetes. `kubectl delete -f` still expects to find them.
const NAMESPACE_DELETION_DELAY: Duration = Duration::from_secs(5);
/// How long a pending deletion waits for its object to become unused. It is then canceled, so that a forgotten deletion
/// never destroys data.
pub(super) const DELETION_TIMEOUT: Duration = Duration::from_secs(300);

/// Deferred work that the leader performs as a cluster admin. Permissions were checked on the write that caused it.
pub enum FollowUp {
    /// Plan and commit a write.
    Write(Box<Write>),
    /// Submit a request.
    Request(Box<Request>),
}

/// Whether any manifest has a deferred rollout or a pending deletion, or has missed a native change.
pub fn has_follow_ups(state: &State) -> bool {
    state.manifests().any(|manifest| {
        manifest.deferred_at.or(manifest.deleted_at).is_some()
            || is_forgotten(state, manifest)
            || is_behind(state, manifest)
    })
}

/// The deferred rollouts and deletions that are due at `now`, keyed by a unique description.
pub fn due_follow_ups(state: &State, now: Timestamp) -> BTreeMap<String, FollowUp> {
    let namespaces_with = |is_selected: &dyn Fn(&Manifest) -> bool| -> BTreeSet<_> {
        state
            .manifests()
            .filter(|manifest| is_selected(manifest))
            .map(|manifest| &manifest.namespace)
            .collect()
    };
    let deferred = namespaces_with(&|manifest| manifest.deferred_at.is_some());
    let behind = namespaces_with(&|manifest| {
        is_behind(state, manifest) && (manifest.is_reconciled || !deferred.contains(&manifest.namespace))
    });

    let mut due = BTreeMap::new();
    for &namespace in &behind {
        let write = Write {
            namespace: namespace.clone(),
            native_change: Some(NativeChange::Past),
            may_defer: true,
            ..leader_write()
        };
        due.insert(format!("update the manifests of {namespace}"), FollowUp::Write(Box::new(write)));
    }
    for manifest in state.manifests() {
        let Manifest { namespace, kind, name, .. } = &**manifest;
        if manifest.deferred_at.is_some_and(|at| has_passed(at, ROLLOUT_DELAY, now))
            && !behind.contains(namespace)
        {
            let write = Write { namespace: namespace.clone(), ..leader_write() };
            due.insert(format!("roll out the values of {namespace}"), FollowUp::Write(Box::new(write)));
        }
        let deletion = deletion_follow_up(state, manifest, now).or_else(|| cleanup(state, manifest, now));
        due.extend(deletion.map(|deletion| (format!("delete {kind} {namespace}/{name}"), deletion)));
    }
    due
}

/// Removes an object that has served its purpose.
fn cleanup(state: &State, manifest: &Manifest, now: Timestamp) -> Option<FollowUp> {
    if is_forgotten(state, manifest) {
        let namespace = manifest.namespace.clone();
        let removal = Request::WriteManifests { namespace, put: Vec::new(), remove: vec![manifest.clone()] };
        return Some(FollowUp::Request(Box::new(removal)));
    }
    expiry::expires_at(state, manifest).filter(|due| *due <= now)?;
    let deletions = vec![(key_of(manifest), Some(manifest.version))];
    Some(FollowUp::Write(Box::new(Write { deletions, may_defer: true, ..leader_write() })))
}

/// Whether this is the record of a deleted workload whose last pod has stopped.
fn is_forgotten(state: &State, manifest: &Manifest) -> bool {
    manifest.kind == Manifest::DELETED_WORKLOAD && !status::has_terminating_pods(state, manifest)
}

fn deletion_follow_up(state: &State, manifest: &Manifest, now: Timestamp) -> Option<FollowUp> {
    let since = manifest.deleted_at?;
    let key = key_of(manifest);
    if state.holds_work_from(rswarm_control::model::Activity::Deletions, since) {
        return None;
    }
    let request = |request| Some(FollowUp::Request(Box::new(request)));
    if key.kind == "Namespace" {
        if !has_passed(since, NAMESPACE_DELETION_DELAY, now) {
            return None;
        }
        if state.manifests_in(&key.name).next().is_none() && remaining_objects(state, &key.name).is_empty() {
            return request(Request::ChangeNamespace { name: key.name, action: NamespaceAction::Remove });
        }
    } else if has_passed(since, DELETION_TIMEOUT, now) {
        let put = vec![Manifest { deleted_at: None, ..manifest.clone() }];
        return request(Request::WriteManifests { namespace: key.namespace, put, remove: Vec::new() });
    } else if find_storage_consumer(state, &key).is_some() {
        return None;
    }
    let deletions = vec![(key, Some(manifest.version))];
    Some(FollowUp::Write(Box::new(Write {
        deletions,
        deletes_volumes: true,
        may_defer: true,
        ..leader_write()
    })))
}

fn leader_write() -> Write {
    Write { author: "rswarm".into(), is_follow_up: true, ..Write::default() }
}

/// Whether `delay` has elapsed since `start`. Also true if `start` is far in the future, which means that the clock has
/// since been set back.
fn has_passed(start: Timestamp, delay: Duration, now: Timestamp) -> bool {
    now.since(start) >= delay || start.since(now) > delay
}
