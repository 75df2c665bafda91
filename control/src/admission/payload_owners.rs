//! Keeps uploaded secret and config data (payloads) private. Payload IDs are guessable, and deduplication across
//! clients would reveal whether another client uploaded the same bytes. Clients other than cluster admins can therefore
//! reference only their own uploads.

use super::{AdmissionResult, Rejection, Request, file_object};
use crate::ids::PayloadId;
use crate::model::RedactedBytes;
use crate::rules::access::Caller;
use crate::state::State;
use crate::time::Timestamp;

/// Stores secret or config data uploaded by a caller who is not a cluster admin. Idempotent.
pub(super) fn add(state: &State, caller: &Caller, bytes: &RedactedBytes, now: Timestamp) -> AdmissionResult {
    file_object::add_payload_for_uploader(state, uploader(caller), bytes, now)
}

/// Checks that the caller uploaded all secret, config and credential data that a request references. Cluster admins are
/// exempt.
pub(super) fn check_uploaded_by_caller(
    state: &State,
    caller: &Caller,
    request: &Request,
) -> Result<(), Rejection> {
    let is_own =
        |id: PayloadId| state.payload(id).is_some_and(|payload| payload.uploader == uploader(caller));
    let owns_all_payloads = match request {
        Request::By { request, .. } | Request::WithOptions { request, .. } => {
            return check_uploaded_by_caller(state, caller, request);
        }
        Request::CreateFileObject(spec) => is_own(spec.payload),
        Request::UpdateFileObject { payload, .. } => payload.is_none_or(is_own),
        Request::ApplySet(set) => set.file_objects.iter().all(|spec| is_own(spec.payload)),
        _ => true,
    };
    if owns_all_payloads || caller.is_cluster_admin() {
        Ok(())
    } else {
        Err(Rejection::Conflict(
            "the uploaded data has expired, or belongs to another client; upload it again".into(),
        ))
    }
}

fn uploader(Caller { identity, .. }: &Caller) -> String {
    format!("{} {} {}", identity.kind, identity.name, identity.generation)
}
