//! Resource usage over the last hour or day, for the web UI.

use super::error::HttpError;
use super::query::Query;
use super::reply::{self, Reply};
use super::to_json;
use rswarm_cli::view_model::history;
use rswarm_client::Client;

/// The maximum number of nodes queried at once.
const NODES_MAX: usize = 32;

/// Responds with the usage of the tasks in the query, or else of the nodes. The query always names the nodes, and
/// `day=1` selects the last day.
pub(super) async fn answer(mut client: Client, query: Query<'_>) -> Result<Reply, HttpError> {
    let nodes: Vec<String> = query.all("node").take(NODES_MAX).map(str::to_owned).collect();
    if nodes.is_empty() {
        return Err(HttpError::invalid("the `node` parameter is required"));
    }
    let tasks = query.all("task").map(str::to_owned).collect();
    let day = query.one::<u8>("day")?.is_some_and(|day| day > 0);
    Ok(reply::json(to_json(&history(&mut client, nodes, &tasks, day).await)))
}
