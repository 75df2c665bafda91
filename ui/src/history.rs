//! The use of the last hour or the last day, for the page.

use super::query::Query;
use super::refusal::Refusal;
use super::reply::{self, Reply};
use super::to_json;
use rswarm_cli::picture::history;
use rswarm_client::Client;

/// The most nodes that are asked together.
const NODES_MAX: usize = 32;

/// Answers with the use of the tasks in the query, or else of the machines. The query names the nodes too, and `day=1`
/// asks for the last day.
pub(super) async fn answer(mut client: Client, query: Query<'_>) -> Result<Reply, Refusal> {
    let nodes: Vec<String> = query.all("node").take(NODES_MAX).map(str::to_owned).collect();
    if nodes.is_empty() {
        return Err(Refusal::invalid("name a node"));
    }
    let tasks = query.all("task").map(str::to_owned).collect();
    let day = query.one::<u8>("day")?.is_some_and(|day| day > 0);
    Ok(reply::json(to_json(&history(&mut client, nodes, &tasks, day).await)))
}
