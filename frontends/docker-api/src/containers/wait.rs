//! `docker wait`.

use super::Containers;
use crate::{Api, Call, Client, Failure, Reply};
use rswarm_proto::v1::container::State;
use serde_json::json;
use std::time::Duration;
use tokio::sync::mpsc;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Responds with a container's exit code once it meets the `condition`. As in Docker, the headers are sent at once.
pub(crate) async fn wait(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let mut client = api.client();
    let containers = Containers::fetch(&mut client).await?;
    let container = &containers.find(name)?.state;
    let until_removed = match call.query("condition") {
        "" | "not-running" => false,
        // Containers never restart, so for one that has already exited, wait for its removal instead.
        "next-exit" => container.state() == State::Exited,
        "removed" => true,
        other => return Err(Failure::invalid(format!("invalid condition: \"{other}\""))),
    };
    // Also watch events: a container may be removed before a poll sees its exit code.
    let mut exits =
        client.containers.watch_containers(crate::pb::WatchContainersRequest::default()).await.ok();
    let (sender, receiver) = mpsc::channel(1);
    let task = container.task.clone();
    tokio::spawn(async move {
        let mut code = None;
        let result = loop {
            match poll_exit_code(&mut client, &task).await {
                Ok(Some(exit)) if exit.is_none() || until_removed => code = exit.or(code),
                Ok(exit) => break Ok(exit.flatten().or(code)),
                Err(failure) => break Err(failure.message),
            }
            tokio::select! {
                () = sender.closed() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            if let Some(exits) = &mut exits {
                code = exit_code_from_events(exits.get_mut(), &task).or(code);
            }
        };
        let body = match result.and_then(|code| code.ok_or_else(|| "the container was removed".to_owned())) {
            Ok(code) => json!({ "StatusCode": code }),
            Err(message) => json!({ "StatusCode": -1, "Error": { "Message": message } }),
        };
        let _ = sender.send(Ok(format!("{body}\n").into())).await;
    });
    Ok(Reply::stream("application/json", receiver))
}

/// Returns `None` if the container is gone, `Some(None)` if it has not exited, and otherwise its exit code.
async fn poll_exit_code(client: &mut Client, task: &str) -> Result<Option<Option<i32>>, Failure> {
    let containers = Containers::fetch(client).await?;
    let container = containers.all.iter().map(|it| &it.state).find(|it| it.task == task);
    Ok(container.map(|it| (it.state() == State::Exited).then_some(it.exit_code)))
}

/// The task's exit code, if it is among the events that have arrived.
fn exit_code_from_events(events: &mut tonic::Streaming<crate::pb::EventBatch>, task: &str) -> Option<i32> {
    let batches = std::iter::from_fn(|| futures_util::FutureExt::now_or_never(events.message())?.ok()?);
    let attributes = batches.flat_map(|it| it.events).filter(|it| it.id == task).flat_map(|it| it.attributes);
    attributes.filter(|it| it.name == "exitCode").last()?.value.parse().ok()
}
