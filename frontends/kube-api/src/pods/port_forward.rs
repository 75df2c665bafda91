//! `kubectl port-forward`: SPDY tunneled through WebSocket. For each TCP connection, the client opens an error stream
//! and then a data stream with the same request ID.

use super::spdy::{self, Codec, Frame};
use super::target;
use super::task_stream::{TaskOutput, input_channel};
use super::websocket::{Handshake, Messages};
use crate::call::Call;
use crate::error::Result;
use crate::response::Response;
use rswarm_client::Client;
use rswarm_control::rules::access::Action;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

const PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// The maximum number of concurrent TCP connections in a session.
const CONNECTIONS_MAX: usize = 128;

pub(super) async fn serve(call: &mut Call) -> Result<Response> {
    let state = call.view().await?;
    let task = target::find_task(call, &state)?;
    // Check the permission now, so that kubectl fails before it listens on a local port. The leader also checks each
    // connection.
    call.caller.require(Action::PortForward, target::namespace(call))?;
    let client = call.client.clone();
    let task = task.id.to_string();
    Ok(Handshake::new(call, &[PROTOCOL])?.accept(move |Messages { incoming, outgoing }| {
        Session { client, task, outgoing, error_streams: BTreeMap::new(), connections: BTreeMap::new() }
            .run(incoming)
    }))
}

struct Session {
    client: Client,
    task: String,
    outgoing: mpsc::Sender<Vec<u8>>,
    /// The error streams that have no data stream yet, by request ID.
    error_streams: BTreeMap<String, u32>,
    /// The forwarded TCP connections, keyed by the ID of their SPDY data stream.
    connections: BTreeMap<u32, Connection>,
}

struct Connection {
    input: mpsc::Sender<Input>,
    closed: CancellationToken,
    _close_on_drop: DropGuard,
}

impl Session {
    /// Handles SPDY frames until the client disconnects or violates the protocol.
    async fn run(mut self, mut incoming: mpsc::Receiver<bytes::Bytes>) -> Option<()> {
        let mut codec = Codec::new();
        loop {
            match codec.decode().ok()? {
                None => codec.input.extend_from_slice(&incoming.recv().await?),
                Some(Frame::Open { stream, headers }) => {
                    self.connections.retain(|_, connection| !connection.closed.is_cancelled());
                    let request = headers.get("requestid")?;
                    let is_data = headers.get("streamtype")? == "data";
                    if !is_data && self.connections.len() + self.error_streams.len() >= CONNECTIONS_MAX {
                        self.outgoing.send(spdy::encode_reset(stream)).await.ok()?;
                        continue;
                    }
                    self.outgoing.send(codec.encode_reply(stream)).await.ok()?;
                    if is_data {
                        let errors = self.error_streams.remove(request)?;
                        self.connect(headers.get("port")?.parse().ok()?, stream, errors);
                    } else {
                        self.error_streams.insert(request.clone(), stream);
                    }
                }
                Some(Frame::Data { stream, bytes, is_last }) => {
                    let Some(connection) = self.connections.get(&stream) else { continue };
                    let data = (!bytes.is_empty()).then_some(Input::Data(bytes));
                    for input in data.into_iter().chain(is_last.then_some(Input::End(true))) {
                        connection.closed.run_until_cancelled(connection.input.send(input)).await;
                    }
                }
                Some(Frame::Reset { stream }) => drop(self.connections.remove(&stream)),
                Some(Frame::Ping(id)) => self.outgoing.send(spdy::encode_ping(&id)).await.ok()?,
                Some(Frame::Other) => {}
            }
        }
    }

    fn connect(&mut self, port: u32, data: u32, errors: u32) {
        let (input, inputs) = input_channel();
        let closed = CancellationToken::new();
        self.connections.insert(
            data,
            Connection { input, closed: closed.clone(), _close_on_drop: closed.clone().drop_guard() },
        );
        let kind = StreamKind::Forward(pb::ForwardStream { port });
        let outgoing = self.outgoing.clone();
        let opened = TaskOutput::open(self.client.clone(), self.task.clone(), kind, inputs);
        tokio::spawn(async move {
            let relayed = closed
                .run_until_cancelled(async { relay_output(opened.await?, data, &outgoing).await })
                .await;
            closed.cancel();
            let error =
                relayed.and_then(|result| result.err()).map(|error| error.message).unwrap_or_default();
            for frame in
                [spdy::encode_data(errors, error.as_bytes(), true), spdy::encode_data(data, &[], true)]
            {
                let _ = outgoing.send(frame).await;
            }
        });
    }
}

/// Relays data from the container's port until EOF. Half-close needs no handling, because clients then close the whole
/// connection.
async fn relay_output(mut output: TaskOutput, stream: u32, outgoing: &mpsc::Sender<Vec<u8>>) -> Result<()> {
    loop {
        match output.next().await? {
            Some(Output::Stdout(bytes)) => {
                drop(outgoing.send(spdy::encode_data(stream, &bytes, false)).await)
            }
            Some(Output::End(_)) | None => return Ok(()),
            Some(_) => {}
        }
    }
}
