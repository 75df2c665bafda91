//! Sends the same request from the leader to many nodes concurrently.

use futures_util::{StreamExt, stream};
use rswarm_base::rpc::Reply;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_control::model::Node;
use rswarm_proto::v1::agent_client::AgentClient;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The maximum number of concurrent requests.
const CONCURRENCY_MAX: usize = 64;
/// The timeout for each node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns each node's response or error, in the order of `nodes`.
pub(super) async fn call_each<T, F>(
    dialer: &Arc<Dialer>,
    nodes: Vec<Arc<Node>>,
    call: impl Fn(AgentClient) -> F,
) -> Vec<(Arc<Node>, Result<T, String>)>
where
    F: Future<Output = Reply<T>>,
{
    let call = &call;
    let pending = nodes.into_iter().map(|node| async move {
        let response = call_one(dialer, &node, call).await;
        (node, response)
    });
    stream::iter(pending).buffered(CONCURRENCY_MAX).collect().await
}

/// Returns one node's response or error.
pub(super) async fn call_one<T, F>(
    dialer: &Dialer,
    node: &Node,
    call: impl FnOnce(AgentClient) -> F,
) -> Result<T, String>
where
    F: Future<Output = Reply<T>>,
{
    let pending = async {
        let channel = dialer.probed_channel(&node.id.to_string(), &node.addr, Purpose::Bulk).await;
        let channel = channel.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        call(AgentClient::new(channel)).await
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, pending).await;
    let response = response.map_err(|_| format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()))?;
    Ok(response.map_err(|status| error_message(&status))?.into_inner())
}

fn error_message(status: &Status) -> String {
    match status.code() {
        tonic::Code::Unimplemented => {
            "the node runs an older version that does not support this request".to_owned()
        }
        _ => status.message().to_owned(),
    }
}
