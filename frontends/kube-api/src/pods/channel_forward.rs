//! Port forwarding as client libraries use it: one connection to each port, in the channels of a WebSocket. A port has a data
//! channel and an error channel, and the first message of each is the port's number.

use super::target;
use super::task_stream::{TaskOutput, input_channel};
use super::websocket::{Handshake, Messages};
use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::Response;
use futures_util::future::join_all;
use rswarm_client::Client;
use rswarm_control::rules::access::Action;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use tokio::sync::mpsc;

const PROTOCOL: &str = "v4.channel.k8s.io";
/// A channel's number is one byte.
const PORTS_MAX: usize = 127;

pub(super) async fn serve(call: &mut Call) -> Result<Response> {
    let state = call.view().await?;
    let task = target::find_task(call, &state)?.id.to_string();
    call.caller.require(Action::PortForward, target::namespace(call))?;
    let listed = call.params("ports").flat_map(|list| list.split(','));
    let ports: Option<Vec<u16>> = listed.map(|port| port.parse().ok().filter(|port| *port != 0)).collect();
    let ports = ports.filter(|ports| ports.len() <= PORTS_MAX);
    let ports = ports
        .ok_or_else(|| ApiError::bad_request(format!("ports: expected 1 to {PORTS_MAX} port numbers")))?;

    let client = call.client.clone();
    Ok(Handshake::new(call, &[PROTOCOL])?.accept(move |messages| forward(client, task, ports, messages)))
}

async fn forward(
    client: Client,
    task: String,
    ports: Vec<u16>,
    Messages { mut incoming, outgoing }: Messages,
) {
    let mut inputs = Vec::new();
    let mut connections = Vec::new();
    for (port, data) in ports.into_iter().zip((0_u8..=u8::MAX).step_by(2)) {
        for channel in [data, data + 1] {
            let _ = outgoing.send(frame(channel, &port.to_le_bytes())).await;
        }
        let (input, receiver) = input_channel();
        inputs.push(input);
        let kind = StreamKind::Forward(pb::ForwardStream { port: port.into() });
        let opened = TaskOutput::open(client.clone(), task.clone(), kind, receiver);
        let outgoing = &outgoing;
        connections.push(async move {
            if let Err(error) = async { relay_output(opened.await?, data, outgoing).await }.await {
                let _ = outgoing.send(frame(data + 1, error.message.as_bytes())).await;
            }
        });
    }

    let relay_input = async {
        while let Some(message) = incoming.recv().await {
            let Some((channel, bytes)) = message.split_first().filter(|(_, bytes)| !bytes.is_empty()) else {
                continue;
            };
            if let Some(input) = inputs.get(usize::from(channel / 2)).filter(|_| channel % 2 == 0) {
                let _ = input.send(Input::Data(message.slice_ref(bytes))).await;
            }
        }
    };
    tokio::select! {
        _ = join_all(connections) => {}
        () = relay_input => {}
    }
}

async fn relay_output(mut output: TaskOutput, channel: u8, outgoing: &mpsc::Sender<Vec<u8>>) -> Result<()> {
    loop {
        match output.next().await? {
            Some(Output::Stdout(bytes)) => drop(outgoing.send(frame(channel, &bytes)).await),
            Some(Output::End(_)) | None => return Ok(()),
            Some(_) => {}
        }
    }
}

fn frame(channel: u8, bytes: &[u8]) -> Vec<u8> {
    [&[channel], bytes].concat()
}
