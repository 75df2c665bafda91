//! The web UI's routes. Static files are open to all local users; everything else needs the cookie.

use super::access::{Access, check_host_and_origin};
use super::error::HttpError;
use super::live::Live;
use super::{changes, deploy, history, logs, owner, page, reply, updates};
use axum::extract::{DefaultBodyLimit, Query, Request, State};
use axum::middleware::{map_request, map_response};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::StatusCode;
use http::header::SET_COOKIE;
use rswarm_cli::for_ui::why_view;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use serde::Deserialize;
use std::net::SocketAddr;
use std::sync::Arc;

/// The maximum size of a request body, in bytes.
const BODY_BYTES_MAX: usize = 8 << 20;

/// All routes. Requests must carry the peer's [`SocketAddr`] as an extension.
pub(super) fn router(access: Access, client: Client, live: Arc<Live>) -> Router {
    let access = Arc::new(access);
    let public = page::router().route("/enter", post(sign_in).with_state(access.clone()));
    let not_found = async || HttpError::new(StatusCode::NOT_FOUND, "not found");
    let authenticate = move |request: Request| {
        let checked = access.check_cookie(request.headers());
        async move { checked.map(|()| request) }
    };
    let private = Router::new()
        .route("/session", get(async || StatusCode::NO_CONTENT))
        .route("/changes", get(changes::stream).with_state(live))
        .route("/history", get(history::usage))
        .route("/logs", get(logs::stream))
        .route("/why", get(why))
        .route("/plan", post(deploy::plan))
        .route("/apply", post(deploy::apply))
        .route("/update", post(updates::handle_button))
        .fallback(not_found)
        .method_not_allowed_fallback(not_found)
        .layer(map_request(authenticate))
        .with_state(client);
    let same_site =
        async |request: Request| check_host_and_origin(request.method(), request.headers()).map(|()| request);
    public
        .method_not_allowed_fallback(not_found)
        .merge(private)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(map_request(same_site))
        .layer(map_response(reply::add_security_headers))
}

/// The values of a query parameter that may be repeated.
pub(super) fn values(query: &[(String, String)], name: &str) -> impl Iterator<Item = String> {
    query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.clone())
}

/// Exchanges the one-time token for the cookie.
async fn sign_in(
    State(access): State<Arc<Access>>,
    Extension(peer): Extension<SocketAddr>,
    token: String,
) -> Result<Response, HttpError> {
    // The server listens on IPv4 only.
    if !matches!(peer, SocketAddr::V4(peer) if owner::is_trusted(peer).await) {
        let message = "Only the user who ran `rswarm ui` can open this page.";
        return Err(HttpError::new(StatusCode::FORBIDDEN, message));
    }
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, access.sign_in(&token)?)]).into_response())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Object {
    of: String,
    r#type: String,
}

/// The explanation of an object's state, as `rswarm why --format json` prints it.
async fn why(State(mut client): State<Client>, Query(object): Query<Object>) -> Result<Response, HttpError> {
    let request = pb::WhyRequest { of: object.of, r#type: object.r#type };
    let response = client.diagnostics.why(request).await?.into_inner();
    Ok(reply::json(why_view(&response).to_json()))
}
