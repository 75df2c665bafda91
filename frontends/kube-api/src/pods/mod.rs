//! Requests that act on running tasks and on nodes rather than on stored objects: logs, streams into containers,
//! evictions, node updates and resource usage.

mod channel_forward;
mod eviction;
mod exec;
mod logs;
mod metrics;
mod nodes;
mod port_forward;
mod spdy;
mod spdy_dictionary;
mod target;
mod task_stream;
mod websocket;

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::Response;

/// Handles a request, or returns `None` if it is about a stored object.
pub(crate) async fn serve(call: &mut Call) -> Result<Option<Response>> {
    if call.target.api_version == metrics::API_VERSION {
        return metrics::serve(call).await.map(Some);
    }
    if call.target.api_version != "v1" || call.target.name.is_empty() {
        return Ok(None);
    }
    let response = match (call.method.as_str(), call.target.plural.as_str(), call.target.subresource.as_str())
    {
        ("GET", "pods", "log") => logs::serve(call).await,
        ("GET" | "POST", "pods", "exec" | "attach") => exec::serve(call).await,
        ("GET" | "POST", "pods", "portforward") if call.param("ports").is_some() => {
            channel_forward::serve(call).await
        }
        (_, "pods", "ephemeralcontainers") => Err(ApiError::invalid(
            "containers cannot join a running pod; use `kubectl exec`, or `kubectl debug --copy-to`",
        )),
        ("GET" | "POST", "pods", "portforward") => port_forward::serve(call).await,
        ("POST", "pods", "eviction") | ("DELETE", "pods", "") => return eviction::serve(call).await,
        ("PATCH" | "PUT", "nodes", "") => nodes::update(call).await,
        _ => return Ok(None),
    };
    response.map(Some)
}
