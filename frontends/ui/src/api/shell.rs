//! An interactive shell in a task's container: one HTTP response streams the terminal screen, and separate requests
//! carry the keystrokes.

use super::apply::KEEPALIVE_INTERVAL;
use super::terminal::{Terminal, clamp_size};
use super::{Api, Result, new_token};
use crate::error::HttpError;
use crate::live::lock;
use crate::reply;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::Response;
use futures_util::stream::{StreamExt as _, iter, poll_fn};
use http::StatusCode;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Streaming;

/// The maximum number of shells of one user.
const SHELLS_MAX: usize = 8;
const INPUT_BYTES_MAX: usize = 256 << 10;
const QUEUE_LENGTH: usize = 8;
const FRAME_INTERVAL: Duration = Duration::from_millis(30);
/// The number of output bytes fed to the terminal emulator before yielding to other requests.
const CHUNK_BYTES: usize = 256;

#[derive(Deserialize)]
struct Open {
    task: String,
    #[serde(default)]
    command: String,
    rows: u16,
    cols: u16,
}

#[derive(Deserialize)]
pub(super) struct Input {
    session: String,
    data: Option<String>,
    rows: Option<u16>,
    cols: Option<u16>,
    scroll: Option<usize>,
}

struct Shell {
    terminal: Terminal,
    from_browser: mpsc::Receiver<Input>,
    to_task: mpsc::Sender<What>,
    from_task: Streaming<pb::EnterOutput>,
}

pub(super) async fn open(State(api): State<Arc<Api>>, body: Bytes) -> Result<Response> {
    let Open { task, command, rows, cols } = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let session = new_token();
    let size = clamp_size(rows, cols);
    let (inputs, from_browser) = mpsc::channel(QUEUE_LENGTH);
    {
        let mut shells = lock(&api.shells);
        shells.retain(|_, it| !it.is_closed());
        if shells.len() >= SHELLS_MAX {
            return Err(HttpError::new(
                StatusCode::TOO_MANY_REQUESTS,
                format!("you already have {SHELLS_MAX} shells open"),
            ));
        }
        shells.insert(session.clone(), inputs);
    }
    let args = match command.trim() {
        "" => vec!["sh"],
        script if script.contains(|c| "'\"\\$|&;<>*".contains(c)) => vec!["sh", "-c", script],
        plain => plain.split_whitespace().collect(),
    };
    let args = args.into_iter().map(str::to_owned).collect();
    let env = vec!["TERM=xterm-256color".into()];
    let exec = pb::ExecStream { args, env, stdin: true, tty: Some(window_size(size)), ..Default::default() };
    let first = What::Open(pb::EnterOpen { task, stream_kind: Some(StreamKind::Exec(exec)) });
    let (to_task, mut queued) = mpsc::channel(QUEUE_LENGTH);
    let messages = iter([first])
        .chain(poll_fn(move |cx| queued.poll_recv(cx)))
        .map(|it| pb::EnterInput { what: Some(it) });
    let from_task = api.client().tasks.enter(messages).await?.into_inner();
    let mut shell = Shell { terminal: Terminal::new(size), from_browser, to_task, from_task };
    let (to_browser, mut frames) = mpsc::channel(1);
    tokio::spawn(async move {
        let outcome = tokio::select! {
            outcome = shell.relay(&to_browser) => outcome,
            () = to_browser.closed() => return,
        };
        let last =
            outcome.map_or_else(|error| json!({ "error": error.message }), |code| json!({ "exit": code }));
        let _ = to_browser.send(format!("{}\n{last}", shell.terminal.frame())).await;
    });
    let lines =
        iter([json!({ "session": session }).to_string()]).chain(poll_fn(move |cx| frames.poll_recv(cx)));
    Ok(reply::stream("application/x-ndjson", lines.map(|line| line + "\n")))
}

pub(super) async fn input(State(api): State<Arc<Api>>, body: Bytes) -> Result<StatusCode> {
    if body.len() > INPUT_BYTES_MAX {
        return Err(HttpError::invalid(format!("the input exceeds {} KiB", INPUT_BYTES_MAX >> 10)));
    }
    let input: Input = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let closed = || HttpError::new(StatusCode::NOT_FOUND, "the shell is closed");
    let shell = lock(&api.shells).get(&input.session).cloned().ok_or_else(closed)?;
    shell.send(input).await.map(|()| StatusCode::NO_CONTENT).map_err(|_| closed())
}

impl Shell {
    /// Relays input and output, and returns the exit code.
    async fn relay(&mut self, to_browser: &mpsc::Sender<String>) -> Result<i32> {
        let lost = || HttpError::rejected("the connection to the task was lost");
        let mut sent_at = Instant::now();
        let mut is_dirty = true;
        loop {
            // Reserve channel capacity before taking input, so that output keeps flowing while the task is not reading
            // its stdin.
            let next_input =
                async { Some((self.to_task.reserve_many(2).await.ok()?, self.from_browser.recv().await?)) };
            tokio::select! {
                message = self.from_task.message() => match message?.ok_or_else(lost)?.what {
                    Some(Output::Stdout(bytes) | Output::Stderr(bytes)) => {
                        for chunk in bytes.chunks(CHUNK_BYTES) {
                            self.terminal.write(chunk);
                            tokio::task::yield_now().await;
                        }
                        is_dirty = true;
                    }
                    Some(Output::ExitCode(code)) => return Ok(code),
                    Some(Output::Failed(failed)) => return Err(HttpError::rejected(failed.message)),
                    _ => {}
                },
                Some((permits, input)) = next_input => {
                    let size = input.rows.zip(input.cols).map(|(rows, cols)| clamp_size(rows, cols));
                    size.into_iter().for_each(|size| self.terminal.resize(size));
                    self.terminal.scroll(input.scroll.unwrap_or(0));
                    let messages = [size.map(window_size).map(What::Resize), input.data.map(|it| What::Data(it.into()))];
                    permits.zip(messages.into_iter().flatten()).for_each(|(permit, message)| permit.send(message));
                    is_dirty = true;
                }
                () = sleep_until(sent_at + if is_dirty { FRAME_INTERVAL } else { KEEPALIVE_INTERVAL }) => {
                    let line = if is_dirty { self.terminal.frame().to_string() } else { String::new() };
                    to_browser.send(line).await.map_err(|_| lost())?;
                    sent_at = Instant::now();
                    is_dirty = false;
                }
            }
        }
    }
}

fn window_size((rows, columns): (u16, u16)) -> pb::WindowSize {
    pb::WindowSize { rows: rows.into(), columns: columns.into() }
}
