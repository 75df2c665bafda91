//! Accesses this node's tasks through the local daemon when the managers are unavailable: without quorum, and on
//! workers.

use crate::{Client, IntoMessage, pb};
use anyhow::Result;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use pb::container::State;
use rswarm_control::TaskId;
use rswarm_control::model::split_container_name;
use rswarm_proto::errors::Reason;
use tonic::{Code, Status};

/// Whether the error only means that no leader is reachable.
pub(crate) fn is_leader_unreachable(status: &Status) -> bool {
    status.code() == Code::Unavailable || Reason::from_status(status) == Some(Reason::NotManager)
}

/// The ID of the running task on this node that matches `text`.
pub(crate) async fn find_running_task(client: &mut Client, text: &str) -> Option<String> {
    let response = client.containers.list_containers(pb::ListContainersRequest::default()).await.ok()?;
    let (text, name) = split_container_name(text);
    let running =
        response.into_inner().containers.into_iter().filter(|container| is_selected(container, name));
    let running: Vec<_> =
        running.filter(|container| matches!(container.state(), State::Running | State::Paused)).collect();
    matching_containers(&running, text)
        .into_iter()
        .max_by_key(|container| container.created_at_ms)
        .map(|container| container.task.clone())
}

/// The log lines of the requested service or task on this node; `None` if no such task is on this node.
pub(crate) async fn logs(
    client: &mut Client,
    request: &pb::LogsRequest,
) -> Result<Option<BoxStream<'static, Result<pb::LogLine, Status>>>> {
    let Ok(response) = client.containers.list_containers(pb::ListContainersRequest::default()).await else {
        return Ok(None);
    };
    let pb::ListContainersResponse { mut containers, hostname, .. } = response.into_inner();
    let (target, name) = split_container_name(&request.of);
    containers.retain(|candidate| is_selected(candidate, name));
    let belongs_to_service =
        |candidate: &&pb::Container| candidate.name.rsplit_once('.').is_some_and(|(name, _)| name == target);
    let mut chosen: Vec<_> = containers.iter().filter(belongs_to_service).collect();
    let mut note = None;
    if chosen.is_empty() {
        chosen.extend(
            matching_containers(&containers, target)
                .into_iter()
                .max_by_key(|candidate| candidate.created_at_ms),
        );
    } else {
        let text = format!("no leader is reachable from this node; showing only the tasks on {hostname}");
        note = Some(Ok(pb::LogLine { note: text, ..Default::default() }));
    }
    if chosen.is_empty() {
        return Ok(None);
    }
    chosen.sort_by_key(|candidate| candidate.created_at_ms);
    let mut streams = Vec::new();
    for container in chosen {
        let &pb::LogsRequest { follow, tail, since_ms, until_ms, .. } = request;
        let task_request = pb::TaskLogsRequest {
            task_id: container.task.clone(),
            follow,
            tail,
            since_ms,
            until_ms,
            ..Default::default()
        };
        let lines = client.containers.task_logs(task_request).await.into_message()?;
        let task_id = container.task.clone();
        let task_name = container.name.clone();
        let origin = pb::LogLine { task_id, task_name, node_name: hostname.clone(), ..Default::default() };
        streams.push(lines.map(move |line| {
            let pb::TaskLogLine { at_ns, stderr, line, partial } = line?;
            Ok(pb::LogLine { at_ns, stderr, line, partial, ..origin.clone() })
        }));
    }
    let lines = if request.follow {
        stream::select_all(streams).boxed()
    } else {
        stream::iter(streams).flatten().boxed()
    };
    Ok(Some(stream::iter(note).chain(lines).boxed()))
}

/// Whether the container is named `name` or, if `name` is `None`, is its task's first container.
fn is_selected(container: &pb::Container, name: Option<&str>) -> bool {
    name.map_or_else(|| container.task.parse::<TaskId>().is_ok(), |name| container.container_name == name)
}

/// The containers whose task name is `text`, or else the single container whose ID starts with `text`.
fn matching_containers<'a>(containers: &'a [pb::Container], text: &str) -> Vec<&'a pb::Container> {
    let by_name: Vec<_> = containers.iter().filter(|container| container.name == text).collect();
    let by_id: Vec<_> =
        containers.iter().filter(|container| !text.is_empty() && container.task.starts_with(text)).collect();
    if by_name.is_empty() && by_id.len() == 1 { by_id } else { by_name }
}
