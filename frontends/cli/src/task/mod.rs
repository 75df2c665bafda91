//! The commands for running tasks: `attach`, `commit`, `cp`, `exec`, `top`, `stats`, `pause`, `unpause`, `stop`,
//! `kill`, `port-forward`.

pub mod attach;
pub mod commit;
pub mod cp;
pub mod exec;
mod input;
pub mod kill;
pub mod pause;
pub mod port_forward;
pub mod stats;
pub mod stop;
pub mod top;

use crate::local_tasks;
use crate::{Client, Context, Failure, IntoMessage, SilentExit, pb};
use anyhow::{Context as _, Result, bail};
use input::FlowControlCredit;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use std::io::Write as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The number of input messages buffered for a slow network.
const BUFFERED_MESSAGES: usize = 16;

async fn request_task_action(
    client: &mut Client,
    task: &str,
    action: pb::task_action_request::What,
) -> Result<pb::TaskActionResponse> {
    send(client, pb::TaskActionRequest { task: task.into(), what: action.into(), ..Default::default() }).await
}

pub async fn send(client: &mut Client, request: pb::TaskActionRequest) -> Result<pb::TaskActionResponse> {
    let task = request.task.clone();
    client.tasks.ask(request).await.into_message().context(task)
}

/// Opens a stream into a task. Returns a sender for its input, and its output.
async fn open_task_stream(
    client: &mut Client,
    task: &str,
    stream_options: StreamKind,
) -> Result<(mpsc::Sender<pb::EnterInput>, Streaming<pb::EnterOutput>)> {
    let open = |task: String| {
        let (sender, receiver) = mpsc::channel(BUFFERED_MESSAGES);
        // The channel is empty, so this cannot fail.
        let _ = sender.try_send(input_message(Input::Open(pb::EnterOpen {
            task,
            stream_kind: Some(stream_options.clone()),
        })));
        (sender, ReceiverStream::new(receiver))
    };
    let (mut sender, messages) = open(task.into());
    let mut response = client.tasks.enter(messages).await;
    if response.as_ref().is_err_and(local_tasks::is_leader_unreachable)
        && let Some(id) = local_tasks::find_running_task(client, task).await
    {
        let messages;
        (sender, messages) = open(id);
        response = client.containers.enter(messages).await;
    }
    Ok((sender, response.into_message().with_context(|| task.to_owned())?))
}

fn input_message(input: Input) -> pb::EnterInput {
    pb::EnterInput { what: Some(input) }
}

/// Prints the output of a process in a task, and exits with its exit code. `subject` names the process in errors.
async fn relay_output(
    cx: &mut Context,
    task: &str,
    subject: &str,
    output: &mut Streaming<pb::EnterOutput>,
    credit: &FlowControlCredit,
) -> Result<()> {
    while let Some(message) = output.message().await.into_message().with_context(|| task.to_owned())? {
        match message.what {
            Some(Output::Stdout(bytes)) => {
                cx.out.raw_writer().write_all(&bytes)?;
                cx.out.flush()?;
            }
            Some(Output::Stderr(bytes)) => {
                cx.err.raw_writer().write_all(&bytes)?;
                cx.err.flush()?;
            }
            Some(Output::Credit(bytes)) => credit.grant(bytes),
            Some(Output::ExitCode(0)) => return Ok(()),
            Some(Output::ExitCode(code)) => bail!(SilentExit(u8::try_from(code).unwrap_or(1))),
            Some(Output::Failed(failed)) => bail!(Failure::general(format!("{task}: {}", failed.message))),
            _ => {}
        }
    }
    bail!("{task}: the node closed the connection; the exit status of {subject} is unknown")
}
