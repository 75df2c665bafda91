//! Admits node sessions only as fast as the Raft log can record them. A queued node keeps its stream open and exchanges
//! heartbeats, so it neither retries nor is marked as lost.

use super::super::{Leadership, Manager};
use super::{SessionSender, hold_reverted_volumes, open, rejection_message, replace_lost_member};
use rswarm_base::clock;
use rswarm_control::ids::NodeId;
use rswarm_control::model::DiskCounter;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::from_node::What as Up;
use rswarm_proto::v1::to_node::What as Down;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Status, Streaming};

/// The number of sessions that are recorded in the log concurrently.
pub const ADMISSIONS_MAX: usize = 64;
/// How long to wait for a session's admission before responding to the node anyway. The node's own timeout is at least
/// twice as long.
pub(super) const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(250);
/// The maximum number of non-heartbeat messages buffered for a node that awaits admission. Further messages stay
/// unread.
const BACKLOG_MAX: usize = 32;

/// Waits for an admission permit, then records the node's session in the Raft log. See [`open`] for the result.
pub(super) async fn admit(
    manager: Arc<Manager>,
    leadership: Arc<Leadership>,
    node: NodeId,
    hello: pb::Hello,
) -> Result<Result<(u64, u64), Down>, Status> {
    if let Some(original) = leadership.machines.find_original(node, &hello).await {
        tracing::warn!(%node, original, clone = hello.addr, "refusing a second machine with the same identity");
        let text = format!(
            "this machine is a clone: another one, at {original}, is already connected as node {node}"
        );
        return Ok(Err(rejection_message(pb::rejection::Reason::Duplicate, &text)));
    }
    let permit = leadership.stop.run_until_cancelled(leadership.session_permits.acquire()).await;
    let _permit = permit.ok_or_else(|| Status::unavailable("this manager is no longer the leader"))?;
    let disk_counter = DiskCounter { node, instance: hello.instance, value: hello.disk_counter };
    if hello.disk_reverted || leadership.heartbeats.is_disk_reverted(&manager.cluster().state(), disk_counter)
    {
        hold_reverted_volumes(&manager, node).await?;
    }
    let opened = open(&manager, node, &hello).await?;
    if let Ok((session, _)) = opened {
        leadership.machines.record_session(node, session, &hello);
        leadership.heartbeats.record_disk_counter(disk_counter);
        replace_lost_member(&manager, node, &hello).await?;
        leadership
            .heartbeats
            .record_heartbeat(node, clock::cluster_time_after(manager.cluster().state().cluster_time()));
        tracing::info!(%node, hostname = %hello.hostname, "session opened");
    }
    Ok(opened)
}

/// Replies to a waiting node's heartbeats, and keeps its other messages in `backlog`. Returns when it disconnects.
pub(super) async fn serve_queued_node(
    (manager, leadership): (&Manager, &Leadership),
    node: NodeId,
    (incoming, sender): (&mut Streaming<pb::FromNode>, &SessionSender),
    backlog: &mut Vec<pb::FromNode>,
) {
    while backlog.len() < BACKLOG_MAX {
        let Ok(Some(message)) = incoming.message().await else { return };
        let Some(Up::Heartbeat(heartbeat)) = &message.what else {
            backlog.push(message);
            continue;
        };
        let state = manager.cluster().state();
        let now = clock::cluster_time_after(state.cluster_time());
        // Do not record a lost node's heartbeats yet, or it would be assigned tasks before its session can deliver
        // them.
        if state.node(node).is_some_and(|it| !it.status.is_lost()) {
            leadership.heartbeats.record_heartbeat(node, now);
        }
        let reply = pb::HeartbeatReply {
            sequence: heartbeat.sequence,
            pause_ms: leadership.heartbeats.interval().as_millis() as u32,
            now_ms: now.0,
            ..pb::HeartbeatReply::default()
        };
        let _ = sender.try_send(Ok(Box::new(Down::Heartbeat(reply))));
    }
    sender.closed().await;
}
