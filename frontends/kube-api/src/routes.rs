//! Selects the handler for a request.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::Response;
use crate::{discovery, pods, read, reviews, scale, versions, watch, write};
use http::{Method, StatusCode};
use rswarm_control::rules::access::Action;

pub(crate) async fn dispatch(call: &mut Call) -> Result<Response> {
    let not_allowed =
        || ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "the resource does not support this method");
    if call.target.plural.is_empty() {
        return if call.method == Method::GET { discovery::serve(call) } else { Err(not_allowed()) };
    }
    if let Some(response) = reviews::serve(call)? {
        return Ok(response);
    }
    // Reject a namespace that the caller cannot read with 403. Its objects are hidden anyway, but an empty list would
    // not explain why.
    if let Some(namespace) = &call.target.namespace {
        call.caller.require(Action::ReadObjects, namespace)?;
    }
    if call.method == Method::DELETE {
        // Reject unparsable `DeleteOptions` rather than deleting, because they might have requested a dry run.
        call.json()?;
    }
    if let Some(response) = pods::serve(call).await? {
        return Ok(response);
    }
    let method = call.method.clone();
    let target = call.target.clone();
    let spans_namespaces = method == Method::GET && target.name.is_empty() && target.namespace.is_none();
    let resource = versions::resources(&target.api_version)
        .find(|it| {
            it.plural == target.plural && (spans_namespaces || it.is_namespaced == target.namespace.is_some())
        })
        .ok_or_else(ApiError::unknown_path)?;
    match (method.as_str(), target.name.is_empty(), target.subresource.as_str()) {
        ("GET", _, "") if call.flag("watch") => watch::serve(call, resource).await,
        ("GET", true, "") => read::list(call, resource).await,
        ("GET", false, "" | "status") => read::get(call, resource).await,
        ("POST", true, "") => write::create(call, resource).await,
        ("PUT" | "PATCH", false, "") => write::update(call, resource).await,
        ("DELETE", _, "") => write::delete(call, resource).await,
        ("GET" | "PUT" | "PATCH", false, "scale") if scale::is_scalable(resource) => {
            scale::serve(call, resource).await
        }
        (_, _, "" | "status") => Err(not_allowed()),
        _ => Err(ApiError::unknown_path()),
    }
}
