//! Drives the gRPC stream of one build. Dropping the stream cancels the build.

use super::failure::SourceFile;
use super::inputs::Inputs;
use super::replies::Responder;
use super::{BuildObserver, DebugShell};
use crate::{Client, Failure, failure_from_status, pb};
use anyhow::{Result, bail};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use pb::build_output::Kind as Output;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

const BUFFERED_MESSAGES: usize = 4;

pub async fn run(
    client: &Client,
    label: &str,
    inputs: Inputs,
    observer: &RefCell<dyn BuildObserver + '_>,
) -> Result<pb::BuildResult> {
    let (sender, receiver) = mpsc::channel(BUFFERED_MESSAGES);
    sender.send(pb::BuildInput { kind: Some(pb::build_input::Kind::Start(inputs.start.clone())) }).await?;
    let response = client.builds().build(ReceiverStream::new(receiver)).await;
    let mut output = response.map_err(|status| explain_status(&status))?.into_inner();
    let source = SourceFile { name: &inputs.dockerfile_name, text: &inputs.start.dockerfile };
    let responder = Responder::new(&inputs, sender.clone());
    let mut replies = FuturesUnordered::new();
    // Map this build's step IDs to the observer's numbers, which are unique across all builds.
    let mut step_numbers = BTreeMap::new();
    let mut shell: Option<Box<dyn DebugShell>> = None;
    loop {
        let message = tokio::select! {
            message = output.message() => message.map_err(|status| explain_status(&status))?,
            Some(()) = replies.next() => continue,
        };
        let Some(kind) = message.ok_or_else(connection_lost)?.kind else { continue };
        let mut observer = observer.borrow_mut();
        match kind {
            Output::Request(request) => replies.push(responder.reply(request)),
            // Suppress build progress while the debug shell owns the terminal.
            Output::Step(_) | Output::Log(_) | Output::Warning(_) if shell.is_some() => {}
            Output::Step(step) => {
                let number = *step_numbers.entry(step.id).or_insert_with(|| observer.step_added());
                observer.step_changed(number, label, step);
            }
            Output::Log(log) => {
                observer.step_output(step_numbers.get(&log.step).copied().unwrap_or(0), &log.data)
            }
            Output::Warning(warning) => observer.warning(label, &source.locate(&warning)),
            Output::ShellStarted(failure) => {
                let Some(options) = &inputs.start.shell else {
                    bail!("the daemon started a shell without --shell")
                };
                let failure = source.explain(&failure);
                shell = Some(observer.shell_started(&failure, sender.clone(), options.terminal.is_some())?);
            }
            Output::ShellOutput(bytes) => shell.iter().for_each(|shell| shell.write(&bytes)),
            Output::Result(result) => return Ok(result),
            Output::Failure(mut failure) if shell.is_some() => {
                // Do not repeat the failed step's output, which was printed before the shell opened.
                failure.last_lines.clear();
                bail!(Failure::general(source.explain(&failure)))
            }
            Output::Failure(failure) => bail!(Failure::general(source.explain(&failure))),
        }
    }
}

/// Converts a gRPC error from the `Builds` service into a user-facing failure.
pub fn explain_status(status: &Status) -> Failure {
    match status.code() {
        Code::Unimplemented => Failure::general("the daemon is too old to build images")
            .with_help("upgrade rswarm on the node and restart its daemon; see `rswarm version`"),
        // Only transport errors have a source.
        _ if status.source().is_some() => connection_lost(),
        _ => failure_from_status(status),
    }
}

fn connection_lost() -> Failure {
    Failure::general("lost the connection to the daemon")
        .with_help("check the daemon log and `rswarm status`, then run the command again")
}
