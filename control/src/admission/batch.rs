//! Batches several requests into one Raft log entry. Each is authorized, admitted and audited separately, against the
//! state that results from the earlier requests.

mod merge;

use super::{AdmissionResult, Rejection, Request, RequestResult, admit_as, audit};
use crate::model::{AccessRole, Grant};
use crate::reconcile::allocator::cluster_ips;
use crate::rules::access::Caller;
use crate::state::{Change, RequestId, State, Transaction};
use crate::time::Timestamp;

const RESTRICTED_HELP: &str = "help: an editor has written this workload, so it has an editor's permissions whoever \
    changes it; to approve it, review its manifest, delete it and create it again";

/// A request in a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct BatchStep {
    /// The request.
    pub request: Request,
    /// Whose permissions apply.
    pub authority: Authority,
    /// Whether the batch still succeeds if this step fails.
    pub is_optional: bool,
}

/// The permissions with which a step is admitted. Only the leader builds batches, so no client can choose them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authority {
    /// Those of the caller.
    Caller,
    /// Those of an editor of this namespace: an editor has written the specs that a cluster admin deploys, or an
    /// operator's request was authorized by its effect.
    EditorOf(String),
    /// Those of the cluster itself, for a step that only records what was authorized before. It is not audited.
    Cluster,
}

impl From<Request> for BatchStep {
    fn from(request: Request) -> Self {
        Self { request, authority: Authority::Caller, is_optional: false }
    }
}

impl BatchStep {
    /// The set that the step applies, if it applies one.
    pub fn declared_set(&mut self) -> Option<&mut crate::model::DeclaredSet> {
        match self.request.inner_mut() {
            Request::ApplySet(set) => Some(set),
            _ => None,
        }
    }

    /// Returns `caller` with the permissions that apply to this step of the batch.
    pub fn caller(&self, caller: &Caller) -> Caller {
        let grants = match &self.authority {
            Authority::Caller => caller.grants().to_vec(),
            Authority::EditorOf(namespace) => vec![Grant::new(AccessRole::Editor, namespace)],
            Authority::Cluster => Caller::root().grants().to_vec(),
        };
        Caller::new(caller.identity.clone(), grants)
    }
}

/// Returns the state that a batch would produce, without advancing the applied Raft index.
pub fn preview_batch(
    state: &State,
    caller: &Caller,
    steps: &[BatchStep],
    now: Timestamp,
) -> Result<State, Rejection> {
    admit_steps(state, caller, steps, now).map(|(_, after)| after)
}

pub(super) fn admit(
    state: &State,
    caller: &Caller,
    id: Option<RequestId>,
    steps: &[BatchStep],
    now: Timestamp,
) -> AdmissionResult {
    let answer = RequestResult::Done;
    if id.is_some_and(|id| state.stored_response(id).is_some()) {
        return Ok((Vec::new(), answer));
    }
    let (mut changes, _) = admit_steps(state, caller, steps, now)?;
    if let Some(request) = id.filter(|_| !changes.is_empty()) {
        changes.insert(0, Change::Once { request, answer });
    }
    Ok((changes, answer))
}

/// Admits a batch's steps against a copy of the state. Failed steps are retried after the others, because a step may
/// need an object that a later step creates or frees.
fn admit_steps(
    state: &State,
    caller: &Caller,
    steps: &[BatchStep],
    now: Timestamp,
) -> Result<(Vec<Change>, State), Rejection> {
    let index = state.applied_index() + 1;
    let mut transaction = Transaction::new(state.clone(), index, now);
    let mut all_changes = Vec::new();
    let mut steps = Vec::from_iter(steps);
    loop {
        let mut failed = Vec::new();
        for &step in &steps {
            let mut changes =
                match admit_as(&transaction.state, &step.caller(caller), None, &step.request, now) {
                    Ok((changes, _)) => changes,
                    Err(error)
                        if step.is_optional
                            || matches!(
                                error,
                                Rejection::NotFound(_)
                                    | Rejection::FailedPrecondition(_)
                                    | Rejection::AlreadyExists(_)
                            ) =>
                    {
                        failed.push((step, error));
                        continue;
                    }
                    Err(Rejection::Denied(why))
                        if caller.is_cluster_admin() && step.authority != Authority::Caller =>
                    {
                        return Err(Rejection::Denied(format!("{why}\n{RESTRICTED_HELP}")));
                    }
                    Err(error) => return Err(error),
                };
            if step.authority != Authority::Cluster {
                changes.extend(audit::record_write(&transaction.state, caller, &step.request, &changes));
            }
            for mut change in changes {
                // The step was planned on a preview, which may have assumed another index.
                if let Change::PutManifest(manifest) = &mut change
                    && merge::find_manifest(&mut all_changes, manifest).is_some()
                {
                    manifest.version = index;
                }
                if let Change::RemoveService { service, .. } = &change
                    && let Some(service) = transaction.state.service(*service)
                {
                    merge::forget_service(&mut all_changes, &service.spec.name);
                }
                transaction.apply(&change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
                // Replace the assumed Raft index with a placeholder, because the log entry may be committed at a later
                // index.
                let change = change.with_expected_version(index, Change::THIS_ENTRY).unwrap_or(change);
                merge::push(&mut all_changes, change);
            }
        }
        if failed.len() == steps.len() {
            if let Some((_, error)) = failed.into_iter().find(|(step, _)| !step.is_optional) {
                return Err(error);
            }
            all_changes.extend(cluster_ips::preserve(state, &mut transaction)?);
            return Ok((all_changes, transaction.state));
        }
        steps = failed.into_iter().map(|(step, _)| step).collect();
    }
}
