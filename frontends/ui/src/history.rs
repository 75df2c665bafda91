//! Resource usage over the last hour or day, for the web UI.

use super::error::HttpError;
use super::routes::values;
use super::{reply, to_json};
use axum::extract::{Query, State};
use axum::response::Response;
use rswarm_cli::view_model::fetch_usage_history;
use rswarm_client::Client;
use serde::Deserialize;

/// The maximum number of nodes queried at once.
const NODES_MAX: usize = 32;

#[derive(Debug, Deserialize)]
pub(super) struct Params {
    #[serde(default)]
    day: u8,
}

/// Responds with the usage history of the tasks in the query, or of the nodes if it names no tasks. The query always
/// names the nodes. `day=1` selects the last day.
pub(super) async fn usage(
    State(mut client): State<Client>,
    Query(query): Query<Vec<(String, String)>>,
    Query(params): Query<Params>,
) -> Result<Response, HttpError> {
    let nodes: Vec<String> = values(&query, "node").take(NODES_MAX).collect();
    if nodes.is_empty() {
        return Err(HttpError::invalid("the `node` parameter is required"));
    }
    let tasks = values(&query, "task").collect();
    let day = params.day != 0;
    Ok(reply::json(to_json(&fetch_usage_history(&mut client, nodes, &tasks, day).await)))
}
