//! Deletes or evicts a Pod that belongs to a workload: its task stops, and the service replaces it.

use super::target;
use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use rswarm_control::rules::access::Action;
use rswarm_kubernetes::json::Json as _;
use rswarm_kubernetes::status;
use rswarm_proto::v1 as pb;
use tonic::Code;

/// Deletes or evicts a workload's Pod. For a standalone Pod with its own manifest, rewrites the request into a plain
/// DELETE and returns `None`.
pub(super) async fn serve(call: &mut Call) -> Result<Option<Response>> {
    let state = call.view().await?;
    let body = call.json()?;
    let is_eviction = call.method == Method::POST;
    let options = if is_eviction { &body["deleteOptions"] } else { &body };
    if options["gracePeriodSeconds"].is_u64() {
        call.warnings.push("gracePeriodSeconds is ignored; the pod's own grace period applies".into());
    }
    if state.manifest(target::namespace(call), "Pod", &call.target.name).is_some() {
        call.method = Method::DELETE;
        call.body = options.to_string().into();
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static(response::JSON));
        call.target.subresource.clear();
        return Ok(None);
    }
    let task = target::find_task(call, &state)?;
    let pod = target::find_object(call, &state, "Pod")?;
    if let Some((key, _)) =
        options["preconditions"].entries().find(|(key, it)| !it.is_null() && pod.0["metadata"][*key] != **it)
    {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("precondition failed: the pod has a different {key}"),
        ));
    }
    call.caller.require(Action::SignalTask, target::namespace(call))?;
    let is_dry_run = call.is_dry_run() || !options["dryRun"].items().is_empty();
    if !is_dry_run && !status::is_orphaned(&state, &pod) {
        let request = pb::EvictTaskRequest { task: task.id.to_string(), respects_budget: is_eviction };
        call.client.tasks.evict(request).await.map_err(|status| match status.code() {
            // Report a blocked eviction as 429, which makes `kubectl drain` retry.
            Code::FailedPrecondition if is_eviction => {
                ApiError::new(StatusCode::TOO_MANY_REQUESTS, status.message())
            }
            _ => status.into(),
        })?;
    }
    Ok(Some(if is_eviction {
        response::success(StatusCode::CREATED)
    } else {
        response::json(StatusCode::OK, &pod.0)
    }))
}
