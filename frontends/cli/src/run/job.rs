//! Creates the job of a standalone container, attaches to it, and removes it when it has exited.

use crate::context::{Color, Context};
use crate::failure::{Failure, IntoMessage, SilentExit, format_error};
use crate::service::endpoint_flags::NetworkArg;
use crate::service::flags::main_container;
use crate::service::{create, wait};
use crate::task::attach::{Attach, KeySequence, SessionEnd};
use crate::{Client, pb};
use anyhow::Result;
use pb::service_progress::State;
use rswarm_control::model::ServiceSpec;
use rswarm_deploy::stack::one_off::remove_copies;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};

pub const DEFAULT_DETACH_KEYS: &str = "ctrl-p,ctrl-q";

/// How the command is connected to the container.
pub struct Session {
    pub is_detached: bool,
    pub forwards_signals: bool,
    pub detach_keys: KeySequence,
}

impl Session {
    pub fn new(is_detached: bool) -> Self {
        let detach_keys = DEFAULT_DETACH_KEYS.parse().expect("the default keys are valid");
        Self { is_detached, forwards_signals: true, detach_keys }
    }

    /// Holds the container's output back until the command has attached.
    pub(super) fn prepare(&self, spec: &mut ServiceSpec) {
        main_container(Arc::make_mut(&mut spec.task)).options.awaits_listener = !self.is_detached;
    }
}

pub(super) async fn create(
    cx: &mut Context,
    client: &mut Client,
    spec: &mut ServiceSpec,
    networks: Vec<NetworkArg>,
    session: &Session,
) -> Result<pb::CreateServiceResponse> {
    session.prepare(spec);
    let request = create::build_request(client, spec.clone(), networks).await?;
    create::create_service(cx, client, &spec.name, request).await
}

/// Relays the container's streams and exit code, or prints its ID if the session is detached.
pub(super) async fn follow(
    cx: &mut Context,
    client: &mut Client,
    spec: &ServiceSpec,
    created: pb::CreateServiceResponse,
    session: Session,
) -> Result<()> {
    let outcome = if session.is_detached {
        start_detached(cx, client, spec, &created).await
    } else {
        match wait_for_start(cx, client, &created).await {
            Ok(task) => match attach(cx, task, spec, session).await {
                // The stream broke. Do not remove the job, which may be halfway through work such as a migration.
                Err(error) if !error.is::<SilentExit>() && !error.is::<std::io::Error>() => {
                    return Err(lost_contact_failure(&spec.name, &error).into());
                }
                outcome => outcome,
            },
            Err(error) => Err(error),
        }
    };
    if !matches!(outcome, Ok(SessionEnd::Detached))
        && let Err(error) = remove(client, created.id, spec).await
    {
        cx.err
            .write_all(format_error(&error.context(format!("cannot remove `{}`", spec.name))).as_bytes())?;
    }
    outcome.map(drop)
}

async fn start_detached(
    cx: &mut Context,
    client: &mut Client,
    spec: &ServiceSpec,
    created: &pb::CreateServiceResponse,
) -> Result<SessionEnd> {
    let target = |name| [wait::WaitTarget::for_deployment(name, created.version, 0)];
    if !spec.depends_on.is_empty() {
        wait::wait_for_dependencies(cx, client, &target(&spec.name), &wait::WaitOptions::quiet()).await?;
    }
    // As in Docker, the next command finds the container.
    wait::wait_for_start(cx, client, &target(&created.id), &wait::WaitOptions::default()).await?;
    writeln!(cx.out, "{}", created.id)?;
    Ok(SessionEnd::Detached)
}

async fn attach(cx: &mut Context, task: String, spec: &ServiceSpec, session: Session) -> Result<SessionEnd> {
    let has_stdin = spec.task.containers.iter().any(|container| container.options.stdin);
    let attachment = Attach::for_task(task, has_stdin, session.forwards_signals, session.detach_keys);
    tokio::select! {
        end = attachment.listen(cx) => end,
        _ = termination(), if !session.forwards_signals => Err(anyhow::anyhow!("the command was interrupted")),
    }
}

/// Waits for a signal that asks the command to end. From the first call on, these no longer kill the process.
async fn termination() -> std::io::Result<SilentExit> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let kind = tokio::select! {
        _ = hangup.recv() => SignalKind::hangup(),
        _ = interrupt.recv() => SignalKind::interrupt(),
        _ = terminate.recv() => SignalKind::terminate(),
    };
    Ok(SilentExit(128 + kind.as_raw_value() as u8))
}

fn lost_contact_failure(name: &str, cause: &anyhow::Error) -> Failure {
    Failure::general(format!("`{name}` may still be running: {cause:#}")).with_help(format!(
        "follow it with `rswarm logs -f {name}`, and remove it with `rswarm service rm {name}`"
    ))
}

async fn remove(client: &mut Client, id: String, spec: &ServiceSpec) -> Result<()> {
    let request = pb::RemoveServiceRequest { service: id, ..Default::default() };
    client.control.remove_service(request).await.into_message()?;
    remove_copies(client, spec).await
}

/// Waits until the task runs, and returns its id.
async fn wait_for_start(
    cx: &mut Context,
    client: &mut Client,
    created: &pb::CreateServiceResponse,
) -> Result<String> {
    let service = created.id.clone();
    let version = created.version;
    let request = pb::WatchServiceRequest { service, version, ..Default::default() };
    let mut stream = client.control.watch_service(request).await.into_message()?;
    let mut progress = cx.new_progress();
    let mut shown = BTreeSet::new();
    let mut termination = std::pin::pin!(termination());
    let last = loop {
        let message = tokio::select! {
            message = stream.message() => message.into_message()?,
            exit = &mut termination => {
                progress.clear(&mut cx.err)?;
                return Err(exit?.into());
            }
        };
        let Some(message) = message else { break pb::ServiceProgress::default() };
        if let Some(task) = message.tasks.iter().find(|task| task.observed.starts_with("running")) {
            progress.clear(&mut cx.err)?;
            return Ok(task.task_id.clone());
        }
        if !matches!(message.state(), State::Unspecified | State::Converging | State::Running) {
            break message;
        }
        if cx.is_terminal {
            let reason = wait::blocked_reason(&message).map(|reason| format!("The container {reason}"));
            progress
                .redraw(&mut cx.err, message.tasks.iter().map(wait::task_line).chain(reason).collect())?;
        } else if let Some(reason) = wait::blocked_reason(&message)
            && shown.insert(reason.to_owned())
        {
            writeln!(cx.err, "The container {reason}")?;
        }
    };
    progress.clear(&mut cx.err)?;
    let reason = if last.message.is_empty() { "reason unknown" } else { &last.message };
    let failure = Failure::general(format!("the container did not run: {reason}"));
    // Exit with the task's code, which follows shell conventions: 126 if the command is not executable, 127 if it is
    // not found.
    let request = pb::ListTasksRequest { tasks: vec![last.failing_task_id], ..Default::default() };
    let tasks = client.tasks(request).await.map(|response| response.tasks).unwrap_or_default();
    let code = tasks.first().and_then(|task| task.status.as_ref()?.exit_code);
    match code.and_then(|code| u8::try_from(code).ok()) {
        Some(code @ 1..) => {
            let text = cx.colorize(Color::Red, "Error:", &format_error(&failure.into()));
            cx.err.write_all(text.as_bytes())?;
            Err(SilentExit(code).into())
        }
        _ => Err(failure.into()),
    }
}
