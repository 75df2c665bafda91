//! Finds the logs of tasks that the cluster no longer lists. Only the nodes know of them.

use crate::api::fan_out;
use rswarm_base::rpc::dial::Dialer;
use rswarm_control::ids::ContainerId;
use rswarm_control::model::{Node, NodeStatus, QualifiedName};
use rswarm_control::rules::access::Caller;
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::{Code, Response};

/// The maximum number of such logs in one search.
const LOGS_MAX: usize = 100_000;
/// How many nodes are asked at once.
const BATCH_SIZE: usize = 64;
/// Longer than any valid name.
const NAME_BYTES_MAX: usize = 256;

/// The logs of removed tasks that one caller may read.
#[derive(Default)]
pub struct RemovedLogs {
    pub(super) logs: BTreeMap<ContainerId, (Arc<Node>, pb::StoredLog)>,
    /// The nodes whose logs are missing here.
    pub(super) skipped_nodes: Vec<String>,
}

impl RemovedLogs {
    /// Asks the nodes for the logs that a search may select.
    pub async fn find(
        state: &State,
        caller: &Caller,
        request: &pb::SearchLogsRequest,
        dialer: &Arc<Dialer>,
    ) -> Self {
        let mut found = Self::default();
        if request.follow {
            return found;
        }
        let service_prefix = match &request.of[..] {
            [name] if state.service_by_name(QualifiedName::normalize(name)).is_some() => {
                QualifiedName::normalize(name)
            }
            _ => "",
        };
        let members = state.nodes().filter(|node| node.status != NodeStatus::Left).cloned();
        let (lost, reachable): (Vec<_>, Vec<_>) = members.partition(|node| node.status.is_lost());
        found.skipped_nodes.extend(lost.iter().map(|node| node.hostname.clone()));
        for batch in reachable.chunks(BATCH_SIZE) {
            let responses = fan_out::call_each(dialer, batch.to_vec(), |mut agent| async move {
                match agent.list_logs(pb::ListLogsRequest { service_prefix: service_prefix.to_owned() }).await
                {
                    // An older node keeps none.
                    Err(status) if status.code() == Code::Unimplemented => {
                        Ok(Response::new(Default::default()))
                    }
                    response => response,
                }
            });
            for (node, response) in responses.await {
                match response {
                    Ok(response) if found.logs.len() + response.logs.len() <= LOGS_MAX => {
                        found.add(state, caller, &node, response.logs, request.since_ms)
                    }
                    _ => found.skipped_nodes.push(node.hostname.clone()),
                }
            }
        }
        found
    }

    /// Says which nodes were not searched, if any.
    pub(super) fn describe_skipped_nodes(&self) -> Option<String> {
        let (first, others) = self.skipped_nodes.split_first()?;
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        Some(format!("cannot search the logs of removed tasks on node {first}{more}"))
    }

    fn add(
        &mut self,
        state: &State,
        caller: &Caller,
        node: &Arc<Node>,
        logs: Vec<pb::StoredLog>,
        since_ms: u64,
    ) {
        for log in logs {
            let Ok(id) = log.container_id.parse::<ContainerId>() else { continue };
            let is_name = |name: &&String| name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control);
            let is_valid =
                [&log.service_name, &log.task_name, &log.container_name, &log.stack].iter().all(is_name);
            let may_read =
                caller.may_read_removed_log(state, &log.service_name, Timestamp(log.created_at_ms));
            let has_ended_earlier = (1..since_ms).contains(&log.removed_at_ms);
            let is_listed = state.task(id.task).is_some_and(|task| state.service(task.service).is_some());
            if is_valid && may_read && !has_ended_earlier && !is_listed {
                self.logs.insert(id, (node.clone(), log));
            }
        }
    }
}
