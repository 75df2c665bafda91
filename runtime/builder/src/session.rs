//! The connection to a build's client: output, requests and their replies, and cancellation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use pb::build_input::Kind as Input;
pub use pb::build_output::Kind as Output;
pub use pb::build_request::Kind as Request;
use rswarm_dockerfile::Lines;
use rswarm_proto::v1 as pb;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::lock;

const CANCELED: &str = "the build was canceled";

/// The channels to which incoming client messages are dispatched.
#[derive(Default)]
struct Routes {
    replies: BTreeMap<u64, mpsc::Sender<pb::BuildReply>>,
    shell: Option<mpsc::Sender<Input>>,
}

pub struct Session {
    pub runtime: Handle,
    /// Canceled when the client disconnects.
    pub disconnected: CancellationToken,
    /// Canceled when the client disconnects or a step fails.
    canceled: CancellationToken,
    failure: OnceLock<pb::BuildFailure>,
    output: mpsc::Sender<pb::BuildOutput>,
    routes: Arc<Mutex<Routes>>,
    next_request: AtomicU64,
    next_step: AtomicU64,
}

impl Session {
    /// Reads the client's `start` message, and spawns a task that dispatches its later messages.
    pub async fn accept(
        mut input: BoxStream<'static, pb::BuildInput>,
        output: mpsc::Sender<pb::BuildOutput>,
    ) -> Option<(Self, pb::BuildStart)> {
        let first = input.next().await?;
        let disconnected = CancellationToken::new();
        let session = Self {
            runtime: Handle::current(),
            canceled: disconnected.child_token(),
            disconnected: disconnected.clone(),
            failure: OnceLock::new(),
            output: output.clone(),
            routes: Arc::default(),
            next_request: AtomicU64::new(1),
            next_step: AtomicU64::new(1),
        };
        let Some(Input::Start(start)) = first.kind else {
            session
                .send_async(Output::Failure(failure(
                    Lines::default(),
                    &anyhow!("the first message must be `start`"),
                )))
                .await;
            return None;
        };
        let routes = session.routes.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = route(input, &routes) => {}
                () = output.closed() => {}
                () = disconnected.cancelled() => {}
            }
            disconnected.cancel();
        });
        Some((session, start))
    }

    /// Blocks until a future completes or the build is canceled.
    pub fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        self.runtime.block_on(self.canceled.run_until_cancelled(future)).context(CANCELED)
    }

    /// Fails if the build is canceled.
    pub fn check_canceled(&self) -> Result<()> {
        ensure!(!self.canceled.is_cancelled(), CANCELED);
        Ok(())
    }

    /// Cancels the build. Returns whether this is the first failure, which is the one that the client gets.
    pub fn fail(&self, failure: pb::BuildFailure) -> bool {
        let is_first = self.failure.set(failure).is_ok();
        self.canceled.cancel();
        is_first
    }

    /// Sends the build's result or failure to the client, and closes the session.
    pub fn finish(&self, result: Result<pb::BuildResult>, dockerfile: &[u8]) {
        self.send(match result {
            Ok(result) => Output::Result(result),
            Err(error) => {
                let mut failure = self.failure.get_or_init(|| failure(Lines::default(), &error)).clone();
                for error in &mut failure.errors {
                    let lines = Lines { first: error.line, last: error.end_line };
                    if let Some(cause) = rswarm_dockerfile::describe_invisible_character(dockerfile, lines) {
                        error.message += &format!(" ({cause})");
                    }
                }
                Output::Failure(failure)
            }
        });
        self.disconnected.cancel();
    }

    pub fn next_step_id(&self) -> u32 {
        self.next_step.fetch_add(1, Ordering::Relaxed) as u32
    }

    /// Sends a message to the client, blocking while the output queue is full.
    pub fn send(&self, kind: Output) {
        let _ = self.output.blocking_send(pb::BuildOutput { kind: Some(kind) });
    }

    pub async fn send_async(&self, kind: Output) {
        let _ = self.output.send(pb::BuildOutput { kind: Some(kind) }).await;
    }

    /// Sends a message to the client, or drops it if the output queue is full.
    pub fn try_send(&self, kind: Output) {
        let _ = self.output.try_send(pb::BuildOutput { kind: Some(kind) });
    }

    /// Makes a request, and passes each part of its reply to `receive`.
    pub fn request_parts(
        &self,
        request: Request,
        receive: &mut dyn FnMut(pb::BuildReply) -> Result<()>,
    ) -> Result<()> {
        let mut replies = self.wait(self.request(request))?;
        while let Some(reply) = self.wait(replies.recv())? {
            ensure!(reply.error.is_empty(), "{}", reply.error);
            receive(reply)?;
        }
        Ok(())
    }

    /// Makes a request whose reply is a single value.
    pub async fn request_value(&self, request: Request) -> Result<Option<Bytes>> {
        let reply = self.request(request).await.recv().await.context(CANCELED)?;
        ensure!(reply.error.is_empty(), "{}", reply.error);
        Ok(reply.value)
    }

    /// Starts receiving the input for the debug shell.
    pub fn shell_input(&self) -> mpsc::Receiver<Input> {
        let (sender, receiver) = mpsc::channel(4);
        lock(&self.routes).shell = Some(sender);
        receiver
    }

    async fn request(&self, request: Request) -> mpsc::Receiver<pb::BuildReply> {
        let id = self.next_request.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = mpsc::channel(4);
        lock(&self.routes).replies.insert(id, sender);
        self.send_async(Output::Request(pb::BuildRequest { id, kind: Some(request) })).await;
        receiver
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.disconnected.cancel();
    }
}

pub fn diagnostic(lines: Lines, message: String) -> pb::BuildDiagnostic {
    pb::BuildDiagnostic { line: lines.first, end_line: lines.last, message }
}

pub fn failure(lines: Lines, error: &anyhow::Error) -> pb::BuildFailure {
    pb::BuildFailure { errors: vec![diagnostic(lines, format!("{error:#}"))], ..Default::default() }
}

async fn route(mut input: BoxStream<'static, pb::BuildInput>, routes: &Mutex<Routes>) {
    while let Some(message) = input.next().await {
        match message.kind {
            Some(Input::Reply(reply)) => {
                let receiver = if reply.is_last {
                    lock(routes).replies.remove(&reply.id)
                } else {
                    lock(routes).replies.get(&reply.id).cloned()
                };
                if let Some(receiver) = receiver {
                    let _ = receiver.send(reply).await;
                }
            }
            Some(input @ (Input::ShellInput(_) | Input::ShellResize(_))) => {
                let shell = lock(routes).shell.clone();
                if let Some(shell) = shell {
                    let _ = shell.send(input).await;
                }
            }
            Some(Input::Start(_)) | None => {}
        }
    }
}
