//! Streams between a client and a task: attach, exec and port forwarding.

use super::stdin::{InputTarget, PtyMaster, WINDOW_BYTES, forward_input};
use rswarm_containers::executor::{AttachEnd, Error, ExecHandle, ExecOptions, Executor, WindowSize};
use rswarm_control::worker::Observation;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_output::What as Output;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Status, Streaming};

/// The read buffer size, in bytes.
const CHUNK_BYTES: usize = 32 * 1024;
/// The exit code of a process that SIGTERM has killed.
const TERMINATED_EXIT_CODE: i32 = 143;
/// How long output is read after the process has exited. Its descendants may keep its streams open forever.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The stream of output to the client.
pub type OutputSender = mpsc::Sender<Result<pb::EnterOutput, Status>>;

pub async fn send_output(sink: &OutputSender, output: Output) -> bool {
    sink.send(Ok(pb::EnterOutput { what: Some(output) })).await.is_ok()
}

/// Runs an exec process until it exits or the client disconnects. On disconnect the process keeps running, as in
/// Docker, unless it has a terminal, which hangs up.
pub async fn exec(
    executor: Arc<Executor>,
    activity: Arc<rswarm_base::activity::EventLog>,
    id: String,
    options: pb::ExecStream,
    input: Streaming<pb::EnterInput>,
    sink: OutputSender,
) {
    let detach = options.detach;
    let command = options.args.join(" ");
    activity.record_container_event(&executor, &id, &format!("exec_create: {command}"), &[]);
    let (execution, streams) = match start_exec(&executor, &id, options).await {
        Ok(begun) => begun,
        Err(Error::Start { code, message }) => {
            send_output(&sink, Output::Failed(pb::EnterFailed { code, message })).await;
            return;
        }
        Err(error) => {
            let _ = sink.send(Err(Status::failed_precondition(error.to_string()))).await;
            return;
        }
    };
    activity.record_container_event(&executor, &id, &format!("exec_start: {command}"), &[]);
    if !send_output(&sink, Output::Credit(WINDOW_BYTES as u64)).await
        || !send_output(&sink, Output::Opened(true)).await
        || detach
    {
        return;
    }
    if let Some(code) =
        relay_exec_streams(executor.clone(), id.clone(), execution, streams, input, &sink).await
    {
        activity.record_container_event(&executor, &id, "exec_die", &[("exitCode", &code.to_string())]);
        send_output(&sink, Output::ExitCode(code)).await;
    }
}

/// Builds the output message for one of a process's streams.
type OutputConstructor = fn(bytes::Bytes) -> Output;

/// Our ends of a process's standard streams.
struct ProcessStreams {
    stdin: Option<pipe::Sender>,
    outputs: Vec<(pipe::Receiver, OutputConstructor)>,
    terminal: Option<Arc<PtyMaster>>,
}

async fn start_exec(
    executor: &Executor,
    id: &str,
    options: pb::ExecStream,
) -> Result<(ExecHandle, ProcessStreams), Error> {
    let failed = |error| Error::Io { what: "cannot create the standard streams for exec".into(), error };
    let side = |size: u32| u16::try_from(size).unwrap_or(u16::MAX);
    let tty = options.tty.map(|size| WindowSize { rows: side(size.rows), columns: side(size.columns) });
    let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
    let mut env = options.env;
    if tty.is_some() && !env.iter().any(|entry| entry.starts_with("TERM=")) {
        env.push("TERM=xterm".into());
    }
    let user = non_empty(options.user);
    let workdir = non_empty(options.workdir);
    let exec = ExecOptions { args: options.args, env, user, workdir, tty, ..ExecOptions::default() };
    let mut streams = ProcessStreams { stdin: None, outputs: Vec::new(), terminal: None };
    let stdio = if tty.is_some() || options.detach {
        Vec::new()
    } else {
        create_stdio_pipes(options.stdin, &mut streams).map_err(failed)?
    };
    let mut execution = executor.start_exec(id, exec, stdio).await?;
    if let Some(master) = execution.take_terminal() {
        streams.terminal = Some(Arc::new(PtyMaster::new(master).map_err(failed)?));
    }
    Ok((execution, streams))
}

/// Creates the process's ends of its standard streams: pipes, or `/dev/null` if it has no input.
fn create_stdio_pipes(stdin: bool, streams: &mut ProcessStreams) -> io::Result<Vec<OwnedFd>> {
    let mut stdio: Vec<OwnedFd> = Vec::new();
    if stdin {
        let (reader, writer) = io::pipe()?;
        streams.stdin = Some(pipe::Sender::from_owned_fd(writer.into())?);
        stdio.push(reader.into());
    } else {
        stdio.push(File::open("/dev/null")?.into());
    }
    let kinds: [OutputConstructor; 2] = [Output::Stdout, Output::Stderr];
    for kind in kinds {
        let (reader, writer) = io::pipe()?;
        streams.outputs.push((pipe::Receiver::from_owned_fd(reader.into())?, kind));
        stdio.push(writer.into());
    }
    Ok(stdio)
}

/// How much output a client may leave unread before it is disconnected, in bytes.
const UNREAD_BYTES_MAX: usize = 1 << 20;

/// Attaches a client to the streams of a container's main process, until the process exits or the client
/// disconnects.
pub async fn attach(
    executor: Arc<Executor>,
    id: String,
    options: pb::AttachStream,
    input: Streaming<pb::EnterInput>,
    sink: OutputSender,
) {
    let mut streams = ProcessStreams { stdin: None, outputs: Vec::new(), terminal: None };
    let setup = async {
        let failed =
            |error| Error::Io { what: "cannot create the standard streams for attach".into(), error };
        let mut sinks = create_stdio_pipes(false, &mut streams).map_err(failed)?;
        sinks.remove(0);
        for sink in &sinks {
            // Ignore errors: a smaller pipe buffer also works.
            let _ = rustix::pipe::fcntl_setpipe_size(sink, UNREAD_BYTES_MAX);
        }
        let mut attached = executor.attach(&id, sinks).await?;
        match attached.take_input() {
            Some(fd) if rustix::termios::isatty(&fd) => {
                let terminal = PtyMaster::new(fd).map_err(failed)?;
                // Resize twice, because a program redraws its screen only when the size changes.
                if let Some(size) = &options.size {
                    terminal
                        .resize(&pb::WindowSize { rows: size.rows.saturating_add(1), columns: size.columns });
                    terminal.resize(size);
                }
                streams.terminal = Some(Arc::new(terminal));
            }
            Some(fd) if options.stdin => {
                // Making the pipe non-blocking does not affect the shim, because only this process writes to it.
                streams.stdin = Some(pipe::Sender::from_owned_fd(fd).map_err(failed)?);
            }
            _ => {}
        }
        Ok::<_, Error>(attached)
    };
    let mut attached = match setup.await {
        Ok(attached) => attached,
        Err(error) => {
            let _ = sink.send(Err(Status::failed_precondition(error.to_string()))).await;
            return;
        }
    };
    let tty = streams.terminal.is_some();
    let stdin = streams.stdin.is_some();
    let output = Output::Streams(pb::TaskStreams { tty, stdin: options.stdin && (tty || stdin) });
    for output in [output, Output::Credit(WINDOW_BYTES as u64), Output::Opened(true)] {
        if !send_output(&sink, output).await {
            return;
        }
    }
    let mut readers = JoinSet::new();
    let mut writers = JoinSet::new();
    forward_output(std::mem::take(&mut streams.outputs), &sink, &mut readers);
    writers.spawn(forward_input(
        executor.clone(),
        id.clone(),
        InputTarget::MainProcess,
        streams.stdin,
        streams.terminal,
        input,
        sink.clone(),
    ));
    let exit_result = tokio::select! {
        exit_result = attached.wait() => exit_result,
        () = sink.closed() => return,
    };
    drop(attached);
    // The shim has closed its ends now, so the readers reach the end of the output, however slowly the client
    // reads.
    tokio::select! {
        () = async { while readers.join_next().await.is_some() {} } => {}
        () = sink.closed() => return,
    }
    match exit_result {
        Ok(AttachEnd::Exited(exit)) => {
            // Many programs exit with 0 on SIGTERM, although their work is not done.
            let observation = crate::exit_observation(&exit, executor.is_evicted(&id));
            let is_cut_short = exit.code == 0 && matches!(observation, Observation::Interrupted(_));
            if is_cut_short {
                send_output(
                    &sink,
                    Output::Stderr("the task was stopped because its node shuts down\n".into()),
                )
                .await;
            }
            send_output(&sink, Output::ExitCode(if is_cut_short { TERMINATED_EXIT_CODE } else { exit.code }))
                .await;
        }
        Ok(AttachEnd::Lagging) => {
            let reason = "detached: the task produces output faster than this connection can receive it; \
                         use `rswarm logs -f` to see all output";
            send_output(&sink, Output::Failed(pb::EnterFailed { code: 125, message: reason.into() })).await;
        }
        Err(error) => {
            let _ = sink.send(Err(Status::unavailable(error.to_string()))).await;
        }
    }
}

/// Sends the output of pipes to the client.
fn forward_output(
    outputs: Vec<(pipe::Receiver, OutputConstructor)>,
    sink: &OutputSender,
    readers: &mut JoinSet<()>,
) {
    for (mut output, kind) in outputs {
        let sink = sink.clone();
        readers.spawn(async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(count @ 1..) = output.read(&mut buffer).await {
                if !send_output(&sink, kind(bytes::Bytes::copy_from_slice(&buffer[..count]))).await {
                    return;
                }
            }
        });
    }
}

async fn relay_exec_streams(
    executor: Arc<Executor>,
    id: String,
    mut execution: ExecHandle,
    streams: ProcessStreams,
    input: Streaming<pb::EnterInput>,
    sink: &OutputSender,
) -> Option<i32> {
    // Dropping these `JoinSet`s aborts the I/O tasks when this function returns.
    let mut readers = JoinSet::new();
    let mut writers = JoinSet::new();
    forward_output(streams.outputs, sink, &mut readers);
    if let Some(terminal) = streams.terminal.clone() {
        let sink = sink.clone();
        readers.spawn(async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            // Reading fails once all processes have closed the terminal.
            while let Ok(count @ 1..) = terminal.read(&mut buffer).await {
                if !send_output(&sink, Output::Stdout(bytes::Bytes::copy_from_slice(&buffer[..count]))).await
                {
                    return;
                }
            }
        });
    }
    let target = InputTarget::Exec(execution.pid());
    writers.spawn(forward_input(executor, id, target, streams.stdin, streams.terminal, input, sink.clone()));
    let exit_result = tokio::select! {
        exit_result = execution.wait() => exit_result,
        () = sink.closed() => return None,
    };
    let drained = async { while readers.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
    match exit_result {
        Ok(exit) => Some(exit.code),
        Err(error) => {
            let _ = sink.send(Err(Status::unavailable(error.to_string()))).await;
            None
        }
    }
}

/// Forwards bytes between the client and a port of the container, until EOF in each direction.
pub async fn forward(
    executor: Arc<Executor>,
    id: String,
    options: pb::ForwardStream,
    mut input: Streaming<pb::EnterInput>,
    sink: OutputSender,
) {
    let Some(port) = u16::try_from(options.port).ok().filter(|port| *port > 0) else {
        let _ = sink.send(Err(Status::invalid_argument(format!("invalid port {}", options.port)))).await;
        return;
    };
    let stream = match executor.connect(&id, port).await {
        Ok(stream) => stream,
        Err(error) => {
            let reason = format!("cannot connect to port {port} of the task: {}", root_cause(&error));
            send_output(&sink, Output::Failed(pb::EnterFailed { code: 1, message: reason })).await;
            return;
        }
    };
    if !send_output(&sink, Output::Opened(true)).await {
        return;
    }
    let (mut reader, mut writer) = stream.into_split();
    let inward = async {
        while let Ok(Some(message)) = input.message().await {
            match message.what {
                Some(Input::Data(bytes)) if writer.write_all(&bytes).await.is_ok() => {}
                Some(Input::End(_)) => break,
                _ => return Err(()),
            }
        }
        let _ = writer.shutdown().await;
        Ok(())
    };
    let outward = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            if !send_output(&sink, Output::Stdout(bytes::Bytes::copy_from_slice(&buffer[..count]))).await {
                return Err(());
            }
        }
        if send_output(&sink, Output::End(true)).await { Ok(()) } else { Err(()) }
    };
    tokio::select! {
        // An error in one direction ends both.
        _ = async { tokio::try_join!(inward, outward) } => {}
        () = sink.closed() => {}
    }
}

/// The innermost cause of an error.
fn root_cause(error: &Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
