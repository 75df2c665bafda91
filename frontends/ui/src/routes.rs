//! The HTTP routes that act on behalf of one user. Requests are authenticated before they reach these routes.

use super::api::Feed;
use super::error::HttpError;
use super::{api, changes, deploy, history, logs, reply, updates};
use axum::Router;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::{MethodRouter, get, post};
use http::{HeaderValue, StatusCode};
use rswarm_cli::for_ui::why_view;
use rswarm_client::{Client, Connection};
use rswarm_control::model::ALL_NAMESPACES;
use rswarm_proto::headers::NAMESPACE;
use rswarm_proto::v1 as pb;
use serde::Deserialize;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The maximum size of a request body, in bytes.
const BODY_BYTES_MAX: usize = 8 << 20;

/// One user's web UI: its routes, its live cluster data and its background tasks.
pub(super) struct App {
    pub(super) router: Router,
    pub(super) feed: Arc<Feed>,
    /// The background tasks, such as polling the cluster. They are aborted on drop.
    pub(super) background: JoinSet<()>,
}

impl App {
    /// Creates a web UI with its own background task that polls the cluster.
    pub(super) fn new(connection: Connection) -> Self {
        let mut app = Self::with_feed(connection.clone(), Arc::default());
        app.background.spawn(app.feed.live.clone().follow(connection, None));
        app
    }

    /// Creates a web UI that shows the cluster data in `feed`, which the caller must keep up to date.
    pub(super) fn with_feed(connection: Connection, feed: Arc<Feed>) -> Self {
        let all_namespaces = in_all_namespaces(connection.clone());
        let not_found = async || HttpError::new(StatusCode::NOT_FOUND, "not found");
        let with_legacy_status =
            |route: MethodRouter<Client>| route.route_layer(map_response(map_to_legacy_status));
        let router = Router::new()
            .route("/plan", with_legacy_status(post(deploy::plan)))
            .route("/apply", with_legacy_status(post(deploy::apply)))
            .route("/update", with_legacy_status(post(updates::handle_button)))
            .with_state(connection.client(None))
            .route("/changes", get(changes::stream).with_state(feed.live.clone()))
            .route("/history", with_legacy_status(get(history::usage)))
            .route("/logs", with_legacy_status(get(logs::stream)))
            .route("/api/logs/search", get(logs::search).with_state(all_namespaces.clone()))
            .route("/why", with_legacy_status(get(why)))
            .with_state(all_namespaces.client(None))
            .merge(api::router(all_namespaces, connection.selected_namespace(), feed.clone()))
            .fallback(not_found)
            .method_not_allowed_fallback(not_found)
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
        Self { router, feed, background: JoinSet::new() }
    }
}

pub(super) fn in_all_namespaces(connection: Connection) -> Connection {
    connection.with_header(NAMESPACE, HeaderValue::from_static(ALL_NAMESPACES))
}

/// Maps status codes to those of rswarm 0.1.0, for the routes outside `/api`: 409 for anything that the daemon rejects,
/// and 400 for an oversized body. On these routes, 401 and 403 are reserved for session and origin errors.
async fn map_to_legacy_status(mut response: Response) -> Response {
    *response.status_mut() = match response.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => StatusCode::CONFLICT,
        StatusCode::PAYLOAD_TOO_LARGE => StatusCode::BAD_REQUEST,
        other => other,
    };
    response
}

/// The values of a query parameter that may be repeated.
pub(super) fn values(query: &[(String, String)], name: &str) -> impl Iterator<Item = String> {
    query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.clone())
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
