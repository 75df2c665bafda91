//! Runs one build on the daemon. The daemon's requests for files and secrets are served in the background, and its
//! other output is converted to events.

use super::lines::LineBuffer;
use super::sources::{Replies, Sources};
use crate::{Client, Failure, pb};
use pb::build_output::Kind;
use rswarm_formats::terminal::escape;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The progress of a build. Step names and logs are safe for terminals.
pub(super) enum Event {
    Step(pb::BuildStep),
    Log { step: u32, lines: String },
    Warning(pb::BuildDiagnostic),
    Finished(Result<pb::BuildResult, pb::BuildFailure>),
}

/// A running build, which is canceled on drop.
pub(super) struct Build {
    input: mpsc::Sender<pb::BuildInput>,
    output: Streaming<pb::BuildOutput>,
    sources: Arc<Sources>,
    requests: JoinSet<()>,
    logs: BTreeMap<u32, LineBuffer>,
    /// A step's status update, held back until the step's last buffered log line has been returned.
    pending: Option<Event>,
}

impl Build {
    pub(super) async fn start(
        client: &Client,
        start: pb::BuildStart,
        sources: Sources,
    ) -> Result<Self, Failure> {
        let (input, receiver) = mpsc::channel(4);
        // Cannot fail: the channel is empty and the receiver is alive.
        let _ = input.try_send(pb::BuildInput { kind: Some(pb::build_input::Kind::Start(start)) });
        let output = client.builds().build(ReceiverStream::new(receiver)).await?.into_inner();
        let sources = Arc::new(sources);
        Ok(Self { input, output, sources, requests: JoinSet::new(), logs: BTreeMap::new(), pending: None })
    }

    /// The next event. The last one is [`Event::Finished`].
    pub(super) async fn next(&mut self) -> Event {
        loop {
            if let Some(event) = self.pending.take() {
                return event;
            }
            let kind = match self.output.message().await {
                Ok(Some(output)) => output.kind,
                Ok(None) => return failure_event(Status::aborted("the daemon stopped during the build")),
                Err(status) => return failure_event(status),
            };
            if let Some(event) = kind.and_then(|kind| self.handle(kind)) {
                return event;
            }
        }
    }

    fn handle(&mut self, output: Kind) -> Option<Event> {
        let log = |step, lines: String| (!lines.is_empty()).then_some(Event::Log { step, lines });
        match output {
            Kind::Request(request) => {
                while self.requests.try_join_next().is_some() {}
                let replies = Replies::new(request.id, self.input.clone());
                self.requests.spawn(self.sources.clone().serve(request.kind, replies));
                None
            }
            Kind::Step(step) => {
                let id = step.id;
                let is_running = step.state() == pb::build_step::State::Running;
                let name = escape(&step.name);
                let reason = escape(&step.reason);
                self.pending = Some(Event::Step(pb::BuildStep { name, reason, ..step }));
                if is_running { None } else { log(id, self.logs.remove(&id)?.flush()) }
            }
            Kind::Log(output) => {
                log(output.step, self.logs.entry(output.step).or_default().push(&output.data))
            }
            Kind::Warning(warning) => Some(Event::Warning(warning)),
            Kind::Result(result) => Some(Event::Finished(Ok(result))),
            Kind::Failure(failure) => Some(Event::Finished(Err(failure))),
            // Docker's clients never ask for a debug shell.
            Kind::ShellStarted(_) | Kind::ShellOutput(_) => None,
        }
    }
}

fn failure_event(status: Status) -> Event {
    let error = pb::BuildDiagnostic { message: Failure::from(status).message, ..Default::default() };
    Event::Finished(Err(pb::BuildFailure { errors: vec![error], ..Default::default() }))
}

/// Formats diagnostics as lines of `FILE:LINE: MESSAGE`.
pub(super) fn describe(dockerfile: &str, diagnostics: &[pb::BuildDiagnostic]) -> String {
    let lines = diagnostics.iter().map(|pb::BuildDiagnostic { line, message, .. }| match line {
        0 => message.clone(),
        line => format!("{dockerfile}:{line}: {message}"),
    });
    escape(&lines.collect::<Vec<_>>().join("\n"))
}
