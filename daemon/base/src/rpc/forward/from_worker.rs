//! Forwards calls from a worker to a manager: calls from containers, whose permissions the manager looks up, and reads
//! whose client accepts that sensitive values are masked.

use super::{FindLeader, RetryableRequest, send_request};
use crate::rpc::access::TASK_HEADER;
use crate::rpc::dial::root_cause;
use http::HeaderValue;
use rswarm_control::ids::ContainerId;
use tonic::Status;
use tonic::body::Body;

/// Forwards a call on behalf of this task's container.
pub(super) async fn forward_for_task(
    finder: &dyn FindLeader,
    task: ContainerId,
    mut request: http::Request<Body>,
) -> http::Response<Body> {
    let task = HeaderValue::try_from(task.to_string()).expect("an id is ASCII");
    request.headers_mut().insert(TASK_HEADER, task);
    forward_to_managers(finder, &RetryableRequest::new(request)).await
}

/// Tries each known manager in turn, as long as no part of the call has been sent.
pub(super) async fn forward_to_managers(
    finder: &dyn FindLeader,
    call: &RetryableRequest,
) -> http::Response<Body> {
    let mut reason = "no manager is known".to_owned();
    for manager in finder.managers() {
        match send_request(manager, call.to_request(false)).await {
            Ok(response) => return response,
            Err(error) => reason = root_cause(&error),
        }
        if call.was_sent() {
            break;
        }
    }
    Status::unavailable(format!("this node cannot reach any manager: {reason}")).into_http()
}
