//! Copies a built image to a second manager before it is deployed. Otherwise an update could stop the old tasks, and then
//! lose the only copy of the new image with this node.

use crate::member::Member;
use anyhow::{Context as _, Result, anyhow};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_base::rpc::dial::Purpose;
use rswarm_control::model::{NodeStatus, Role};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(600);

/// Asks all other ready managers to copy the image, and returns when the first has it, or if there are none.
pub(super) async fn copy_to_second_manager(
    member: &Member,
    namespace: Option<&str>,
    request: pb::CopyImageRequest,
) -> Result<()> {
    let state = member.manager().context("this node is not a manager")?.cluster().state();
    let own_id = member.identity().node;
    let mut copies = FuturesUnordered::new();
    for node in state.nodes().filter(|node| node.role == Role::Manager && node.status == NodeStatus::Ready) {
        let id = node.id.to_string();
        let hostname = node.hostname.clone();
        let request = request.clone();
        if id != own_id {
            let request = rswarm_base::image_namespace::request(request, namespace);
            let mut client = AgentClient::new(member.dialer().channel(&id, &node.addr, Purpose::Calls)?);
            copies.push(rswarm_base::background::spawn(async move {
                match tokio::time::timeout(TIMEOUT, client.copy_image(request)).await {
                    Ok(Ok(_)) => Ok(()),
                    Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
                        Err(anyhow!("{hostname} runs an older rswarm that cannot copy images"))
                    }
                    Ok(Err(status)) => Err(anyhow!("{hostname}: {}", status.message())),
                    Err(_) => Err(anyhow!("copying the image to {hostname} timed out")),
                }
            }));
        }
    }
    let mut result = Ok(());
    while let Some(copied) = copies.next().await {
        result = copied?;
        if result.is_ok() {
            break;
        }
    }
    result
}
