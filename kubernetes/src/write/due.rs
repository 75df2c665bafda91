//! The work that earlier writes have left to the leader. It follows from timestamps in the manifests, so any leader
//! can do it.

use super::deletion::find_storage_consumer;
use super::{Write, key_of};
use rswarm_control::admission::Request;
use rswarm_control::model::Manifest;
use rswarm_control::namespaces::{NamespaceAction, remaining_objects};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long changed values wait for further writes.
const ROLLOUT_DELAY: Duration = Duration::from_secs(2);
/// How long a deleted namespace keeps its objects, as in Kubernetes. `kubectl delete -f` still expects to find them.
const NAMESPACE_DELETION_DELAY: Duration = Duration::from_secs(5);
/// The deletion of an object that stays in use for this long is canceled, so that a forgotten one never takes data.
pub(super) const DELETION_TIMEOUT: Duration = Duration::from_secs(300);

/// What the leader does as a cluster admin. The write that led to it has been authorized for it.
pub enum FollowUp {
    /// Plan and commit a write.
    Write(Box<Write>),
    /// Submit a request.
    Request(Box<Request>),
}

/// Whether a follow-up can become due without another write.
pub fn has_follow_ups(state: &State) -> bool {
    state.manifests().any(|it| it.deferred_at.or(it.deleted_at).is_some())
}

/// The follow-ups that are due, by a description that identifies them.
pub fn due_follow_ups(state: &State, now: Timestamp) -> BTreeMap<String, FollowUp> {
    let mut due = BTreeMap::new();
    for manifest in state.manifests() {
        let Manifest { namespace, kind, name, .. } = &**manifest;
        if manifest.deferred_at.is_some_and(|at| has_passed(at, ROLLOUT_DELAY, now)) {
            let write = Write { namespace: namespace.clone(), ..leader_write() };
            due.insert(format!("roll out the values of {namespace}"), FollowUp::Write(Box::new(write)));
        }
        due.extend(
            deletion_follow_up(state, manifest, now)
                .map(|it| (format!("delete {kind} {namespace}/{name}"), it)),
        );
    }
    due
}

fn deletion_follow_up(state: &State, manifest: &Manifest, now: Timestamp) -> Option<FollowUp> {
    let (since, key) = (manifest.deleted_at?, key_of(manifest));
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

/// A start that lies far ahead comes from a clock that has been corrected since.
fn has_passed(start: Timestamp, delay: Duration, now: Timestamp) -> bool {
    now.since(start) >= delay || start.since(now) > delay
}
