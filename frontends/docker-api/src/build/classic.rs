//! The classic `POST /build`: the context is a tar archive in the request, and the response is a stream of JSON lines.

use super::archive::Archive;
use super::lines::plain_line;
use super::run::{Build, Event, describe};
use super::sources::{Context, Sources};
use super::{authorized_client, classic_options};
use crate::{Api, Call, Failure, Reply, pb, registry_auth};
use futures_util::stream::try_unfold;
use pb::build_step::State;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use tokio::sync::mpsc;

pub(crate) async fn build(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let client = authorized_client(api).await?;
    let mut start = classic_options::parse(call)?;
    let credentials = registry_auth::read_all(&call.headers)?;
    let dockerfile =
        Some(call.query("dockerfile")).filter(|name| !name.is_empty()).unwrap_or("Dockerfile").to_owned();

    let body = call.body().ok_or_else(|| Failure::invalid("the request body must be a tar archive"))?;
    let chunks = try_unfold(body, |mut body| async { Ok(body.next().await?.map(|chunk| (chunk, body))) });
    let mut archive = Archive::receive(&api.shared.builds, &client, Box::pin(chunks)).await?;
    start.dockerfile = archive.dockerfile(&dockerfile).await?;
    archive.remove_ignored(&dockerfile).await?;

    let contexts = [(String::new(), Context::Archive(archive))].into();
    let build = Build::start(&client, start, Sources { contexts, credentials, ..Default::default() }).await?;
    Ok(stream_progress(build, Progress { dockerfile, quiet: call.query_flag("q"), started: BTreeSet::new() }))
}

fn stream_progress(mut build: Build, mut progress: Progress) -> Reply {
    let (sender, receiver) = mpsc::channel(16);
    tokio::spawn(async move {
        let mut finished = false;
        while !finished {
            let event = tokio::select! {
                () = sender.closed() => return,
                event = build.next() => event,
            };
            finished = matches!(event, Event::Finished(_));
            for message in progress.render(event) {
                if sender.send(Ok(format!("{message}\r\n").into())).await.is_err() {
                    return;
                }
            }
        }
    });
    Reply::stream("application/json", receiver)
}

struct Progress {
    dockerfile: String,
    quiet: bool,
    started: BTreeSet<u32>,
}

impl Progress {
    /// Renders a build event as JSON messages. Steps run concurrently, so each line of a step's output starts with its
    /// number.
    fn render(&mut self, event: Event) -> Vec<Json> {
        match event {
            Event::Finished(Ok(result)) => self.render_result(&result),
            Event::Finished(Err(failure)) => vec![self.render_failure(&failure)],
            _ if self.quiet => Vec::new(),
            Event::Step(step) => self.render_step(&step),
            Event::Log { step, lines } => {
                lines.lines().map(|text| line(&format!("#{step} {text}"))).collect()
            }
            Event::Warning(warning) => {
                vec![line(&format!("[Warning] {}", describe(&self.dockerfile, &[warning])))]
            }
        }
    }

    fn render_step(&mut self, step: &pb::BuildStep) -> Vec<Json> {
        let name = self.started.insert(step.id).then(|| match step.reason.as_str() {
            "" => step.name.clone(),
            reason => format!("{} ({reason})", step.name),
        });
        let end = match step.state() {
            State::Running => None,
            State::Done => Some(format!("DONE {:.1}s", step.elapsed_us as f64 / 1e6)),
            state => Some(state.as_str_name().to_owned()),
        };
        name.into_iter().chain(end).map(|text| line(&format!("#{} {text}", step.id))).collect()
    }

    /// Renders a successful build's final messages. Docker's SDKs extract the image ID by matching these exact lines.
    fn render_result(&self, result: &pb::BuildResult) -> Vec<Json> {
        let mut messages = vec![json!({ "aux": { "ID": result.image_id } })];
        if self.quiet {
            messages.push(line(&result.image_id));
        } else {
            messages.push(line(&format!(
                "Successfully built {:.12}",
                result.image_id.trim_start_matches("sha256:")
            )));
            messages.extend(result.tags.iter().map(|tag| line(&format!("Successfully tagged {tag}"))));
        }
        messages
    }

    fn render_failure(&self, failure: &pb::BuildFailure) -> Json {
        let mut message = describe(&self.dockerfile, &failure.errors);
        if self.quiet {
            message.extend(failure.last_lines.iter().map(|text| format!("\n{}", plain_line(text))));
        }
        json!({ "errorDetail": { "code": failure.exit_code.unwrap_or(1), "message": message }, "error": message })
    }
}

fn line(text: &str) -> Json {
    json!({ "stream": format!("{text}\n") })
}
