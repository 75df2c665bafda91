//! `kubectl exec`, `attach` and `cp`. The first byte of each WebSocket message is the number of its stream.

use super::target;
use super::task_stream::{TaskOutput, input_channel};
use super::websocket::{Handshake, Messages};
use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::Response;
use bytes::Bytes;
use rswarm_kubernetes::json::Json as _;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

const PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

pub(super) async fn serve(call: &mut Call) -> Result<Response> {
    let state = call.view().await?;
    let task = target::find_task(call, &state)?;
    let container = target::container_reference(&task, target::find_container(call, &task)?);
    let handshake = Handshake::new(call, &PROTOCOLS)?;
    let stdin = call.flag("stdin");
    let output_flags = [call.flag("stdout"), call.flag("stderr")];
    // Start with a default terminal size; the client sends the real one in its first message.
    let tty = call.flag("tty").then_some(pb::WindowSize { rows: 24, columns: 80 });
    let args = Vec::from_iter(call.params("command").map(str::to_owned));
    let kind = match call.target.subresource.as_str() {
        "attach" => StreamKind::Attach(pb::AttachStream { stdin, size: None }),
        _ if args.is_empty() => return Err(ApiError::bad_request("you must specify at least one command")),
        _ => StreamKind::Exec(pb::ExecStream { args, stdin, tty, ..Default::default() }),
    };
    let client = call.client.clone();
    // Errors go into the status stream: after a failed upgrade, kubectl retries with SPDY and hides the first error.
    Ok(handshake.accept(move |Messages { incoming, outgoing }| async move {
        let (input, inputs) = input_channel();
        let (credit, credits) = watch::channel(0);
        let output = async {
            relay_output(
                TaskOutput::open(client, container, kind, inputs).await?,
                &outgoing,
                output_flags,
                &credit,
            )
            .await
        };
        let result = tokio::select! {
            result = output => result,
            () = relay_input(incoming, input, credits) => return,
        };
        let _ = outgoing.send([&[STATUS], exit_status(result).to_string().as_bytes()].concat()).await;
    }))
}

/// Relays the process's output to the client, and returns its exit code.
async fn relay_output(
    mut output: TaskOutput,
    outgoing: &mpsc::Sender<Vec<u8>>,
    [wants_stdout, wants_stderr]: [bool; 2],
    credit: &watch::Sender<u64>,
) -> Result<i32> {
    while let Some(message) = output.next().await? {
        let has_credit = *credit.borrow() > 0;
        match message {
            Output::Stdout(bytes) if wants_stdout => {
                drop(outgoing.send([&[STDOUT], &bytes[..]].concat()).await)
            }
            Output::Stderr(bytes) if wants_stderr => {
                drop(outgoing.send([&[STDERR], &bytes[..]].concat()).await)
            }
            Output::Credit(bytes) => credit.send_modify(|total| *total = bytes),
            Output::Opened(_) if !has_credit => credit.send_modify(|total| *total = u64::MAX),
            Output::ExitCode(code) => return Ok(code),
            _ => {}
        }
    }
    Err(ApiError::internal("the node closed the connection; the exit code is unknown"))
}

/// Relays stdin and terminal resizes until the client disconnects. Stays within the flow-control credit, so that unread
/// input cannot block other streams.
async fn relay_input(
    mut incoming: mpsc::Receiver<Bytes>,
    input: mpsc::Sender<Input>,
    mut credit: watch::Receiver<u64>,
) {
    let mut sent = 0;
    while let Some(message) = incoming.recv().await {
        // Ignore send errors: the output stream reports the cause.
        match &message[..] {
            [STDIN, ..] => {
                let mut data = message.slice(1..);
                while !data.is_empty() {
                    let Ok(total) = credit.wait_for(|total| *total > sent).await.map(|total| *total) else {
                        return;
                    };
                    let count = (total - sent).min(data.len() as u64);
                    sent += count;
                    let _ = input.send(Input::Data(data.split_to(count as usize))).await;
                }
            }
            [CLOSE, STDIN] => drop(input.send(Input::End(true)).await),
            [RESIZE, size @ ..] => {
                let size: Value = serde_json::from_slice(size).unwrap_or_default();
                if let Some((rows, columns)) = size["Height"].integer().zip(size["Width"].integer()) {
                    let _ = input.send(Input::Resize(pb::WindowSize { rows, columns })).await;
                }
            }
            _ => {}
        }
    }
}

fn exit_status(result: Result<i32>) -> Value {
    match result {
        Ok(0) => json!({"metadata": {}, "status": "Success"}),
        Ok(code) => json!({
            "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
            "message": format!("command terminated with exit code {code}"),
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        Err(error) => error.to_json(),
    }
}
