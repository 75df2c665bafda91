//! Authorizes writes in two passes. The first checks the request, which covers retries and no-ops. The second checks
//! each resulting change, which covers the request's indirect effects.

mod changes;
mod errors;
mod request;
mod specs;

use super::{AdmissionResult, Rejection, Request, RequestResult, admit_once, author, payload_owners};
use crate::admission::host_access::Guard;
use crate::model::namespace_of;
use crate::rules::access::{Action, Caller};
use crate::state::{Change, RequestId, State};
use crate::time::Timestamp;

/// Like [`admit_once`], but enforces the caller's permissions and records the caller's verified name as the author.
pub fn admit_as(
    state: &State,
    caller: &Caller,
    id: Option<RequestId>,
    request: &Request,
    now: Timestamp,
) -> AdmissionResult {
    if let Request::Batch(steps) = request {
        return super::batch::admit(state, caller, id, steps, now);
    }
    let action = request::authorize(state, caller, request)?;
    if !caller.is_cluster_admin() {
        if let Request::AddPayload(bytes) = request.inner() {
            return payload_owners::add(state, caller, bytes, now);
        }
        payload_owners::check_uploaded_by_caller(state, caller, request)?;
        // The cluster prunes later, and checks no permissions then.
        if let Some(at_once) = request.pruning_at_once() {
            admit_as(state, caller, id, &at_once, now)?;
        }
    }
    let verified = author::verified_name(caller);
    let request = match request {
        Request::By { request, .. } if verified.is_some() && !matches!(**request, Request::Batch(_)) => {
            request.as_ref()
        }
        _ => request,
    };
    let (mut changes, response) = admit_once(state, id, request, now)
        .map_err(|error| errors::redact_for_caller(state, caller, request, error, now))?;
    if matches!(request.inner(), Request::Rebalance { services } if services.is_empty()) {
        changes.retain(|change| is_permitted_rebalance(state, caller, change));
    }
    if let Some(action) = action.filter(|_| !caller.is_cluster_admin()) {
        check_response(state, caller, action, response)?;
        let guard = Guard::new(state, caller);
        changes::authorize(&guard, action, &mut changes, now)?;
        if let Request::ApplySet(set) = request.inner() {
            specs::check_declared(&guard, set)?;
        }
    }
    if matches!(
        request.inner(),
        Request::RollbackSet { .. } | Request::ChangeSync { action: super::SyncAction::Rollback { .. }, .. }
    ) {
        crate::reconcile::allocator::cluster_ips::preserve_in_changes(state, &mut changes, now)?;
    }
    if let Some(name) = verified {
        author::set_author(&mut changes, &name);
    }
    Ok((changes, response))
}

/// Checks that a caller has the role for a request, before any work is done for it. [`admit_as`] may still deny it.
pub fn authorize(state: &State, caller: &Caller, request: &Request) -> Result<(), Rejection> {
    request::authorize(state, caller, request).map(drop)
}

fn is_permitted_rebalance(state: &State, caller: &Caller, change: &Change) -> bool {
    let Change::SetRebalance { service, .. } = change else { return true };
    let namespace = state.service(*service).map(|service| namespace_of(&service.spec.name));
    namespace.is_some_and(|it| caller.sees_namespace(it) && caller.can(Action::RestartService, it))
}

/// Checks that the caller may access the object in `response`, which could be the cached response to another caller's
/// request with the same request ID.
fn check_response(
    state: &State,
    caller: &Caller,
    action: Action,
    response: RequestResult,
) -> Result<(), Rejection> {
    let name = match response {
        RequestResult::Service(id) => state.service(id).map(|it| &it.spec.name),
        RequestResult::Network(id) => state.network(id).map(|it| &it.name),
        RequestResult::FileObject(id) => state.file_object(id).map(|it| &it.name),
        RequestResult::Done
        | RequestResult::Payload(_)
        | RequestResult::Node(_)
        | RequestResult::Session { .. } => None,
    };
    if name.is_none_or(|name| caller.can(action, namespace_of(name))) {
        Ok(())
    } else {
        Err(Rejection::Denied("the request ID belongs to another request; use a random one".into()))
    }
}
