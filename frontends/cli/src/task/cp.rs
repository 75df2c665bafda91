//! `rswarm cp web.1:/etc/hosts .`, `rswarm cp site.tar web.1:/srv`, `rswarm cp web.1:/var/log - | tar t`

use super::{input_message, open_task_stream};
use crate::{Context, Failure, IntoMessage, failure_from_status, pb};
use anyhow::{Context as _, Result, bail};
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use rswarm_system::files::{self, Target};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use tonic::Streaming;

/// Chunk size in bytes.
const CHUNK_BYTES: usize = 32 * 1024;
/// The number of received chunks that may be queued for writing to disk.
const BUFFERED_MESSAGES: usize = 16;

/// Copy files between a task and this machine; `-` is a tar archive on standard input or output
#[derive(Debug, clap::Args)]
pub struct Cp {
    /// Archive mode: preserve ownership and the permissions that depend on it
    #[arg(short, long)]
    archive: bool,
    #[command(flatten)]
    container: crate::container_flag::ContainerFlag,
    /// Follow the source if it is a symbolic link
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// Do not print how much was copied
    #[arg(short, long)]
    quiet: bool,
    /// TASK:PATH, SERVICE:PATH, a local path, or -
    source: String,
    /// TASK:PATH, SERVICE:PATH, a local path, or -
    destination: String,
}

/// A copy between this machine and a task that is yet to be looked up.
pub struct Transfer<'a> {
    pub direction: Direction,
    /// The task or service, as the user wrote it.
    pub owner: &'a str,
    task_path: &'a str,
    local: CopyPath<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    FromTask,
    ToTask,
}

impl Transfer<'_> {
    /// Whether this machine's side is standard input or output.
    pub fn is_stream(&self) -> bool {
        self.local == CopyPath::Stream
    }

    pub fn describe_failure(&self, task: &str) -> String {
        match self.direction {
            Direction::FromTask => format!("cannot copy {task}:{}", self.task_path),
            Direction::ToTask => format!("cannot copy to {task}:{}", self.task_path),
        }
    }
}

/// The source or the destination of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyPath<'a> {
    Task(&'a str, &'a str),
    Local(&'a str),
    Stream,
}

fn parse_path(text: &str) -> CopyPath<'_> {
    match text.split_once(':') {
        _ if text == "-" => CopyPath::Stream,
        // A local path that contains a colon needs a `./` prefix to distinguish it from `TASK:PATH`.
        Some((task, path)) if !task.is_empty() && !task.contains('/') && !task.starts_with('.') => {
            CopyPath::Task(task, path)
        }
        _ => CopyPath::Local(text),
    }
}

/// Whether a path ends with `/.`, which means the contents of the directory and not the directory itself.
fn means_directory_contents(path: &str) -> bool {
    path == "." || path.ends_with("/.")
}

/// The task with this name, or the first running task of the service with this name.
async fn resolve_task(cx: &mut Context, name: &str) -> Result<String> {
    let mut client = cx.client().await?;
    crate::stack::short_names::expand_to_task(cx, &mut client, name).await
}

impl Cp {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let transfer = self.transfer()?;
        let error_context = || transfer.describe_failure(transfer.owner);
        let task = resolve_task(cx, transfer.owner).await.with_context(error_context)?;
        self.copy(cx, &transfer, &task).await.with_context(error_context)
    }

    /// Carries out the transfer with one task.
    pub async fn copy(&self, cx: &mut Context, transfer: &Transfer<'_>, task: &str) -> Result<()> {
        let task = self.container.qualify_name(task);
        match transfer.direction {
            Direction::FromTask => self.copy_from_task(cx, &task, transfer.task_path, transfer.local).await,
            Direction::ToTask => self.copy_to_task(cx, transfer.local, &task, transfer.task_path).await,
        }
    }

    /// Parses the source and the destination.
    pub fn transfer(&self) -> Result<Transfer<'_>> {
        match (parse_path(&self.source), parse_path(&self.destination)) {
            (CopyPath::Task(owner, task_path), local @ (CopyPath::Local(_) | CopyPath::Stream)) => {
                Ok(Transfer { direction: Direction::FromTask, owner, task_path, local })
            }
            (local @ (CopyPath::Local(_) | CopyPath::Stream), CopyPath::Task(owner, task_path)) => {
                Ok(Transfer { direction: Direction::ToTask, owner, task_path, local })
            }
            (CopyPath::Task(..), CopyPath::Task(..)) => {
                let failure = Failure::usage_error("copying between two tasks is not supported");
                bail!(
                    failure.with_help(
                        "copy to this machine first, or pipe: rswarm cp A:/x - | rswarm cp - B:/y"
                    )
                )
            }
            _ => {
                let failure = Failure::usage_error("either the source or the destination must be in a task");
                bail!(failure.with_help("use SERVICE:PATH, for example web:/etc/hosts"))
            }
        }
    }

    async fn copy_from_task(&self, cx: &mut Context, task: &str, path: &str, to: CopyPath<'_>) -> Result<()> {
        if to == CopyPath::Stream && io::stdout().is_terminal() {
            bail!(Failure::usage_error(
                "cannot write an archive to a terminal; redirect it to a file or a pipe"
            ));
        }
        let path = absolute_task_path(path);
        let follow = self.follow_link || means_directory_contents(&path);
        let stream_options = pb::CopyStream { path: path.clone(), follow, ..Default::default() };
        let (_sender, output) =
            open_task_stream(&mut cx.client().await?, task, StreamKind::Copy(stream_options)).await?;
        let CopyPath::Local(local_path) = to else {
            return receive(output, |bytes| Ok(cx.out.raw_writer().write_all(bytes)?)).await;
        };
        let (sender, receiver) = mpsc::channel::<io::Result<bytes::Bytes>>(BUFFERED_MESSAGES);
        let target = Target {
            replace: false,
            name: Some(base_name(Path::new(&path))),
            contents_only: means_directory_contents(&path),
            preserves_owners: self.archive,
        };
        let absolute_path =
            std::path::absolute(local_path).context("cannot determine the current directory")?;
        let absolute_path = restore_trailing_slash(absolute_path, local_path);
        let work = tokio::task::spawn_blocking(move || {
            let reader = ChunkReader { receiver, chunk: bytes::Bytes::new() };
            files::unpack(&files::root()?, &absolute_path, &target, reader)
        });
        let mut copied = 0;
        let received = receive_into(output, &sender, &mut copied).await;
        drop(sender);
        let unpacked = work.await.context("the thread that extracts the archive panicked")?;
        received?;
        unpacked.with_context(|| local_path.to_owned())?;
        self.print_summary(cx, copied, &format!("to {local_path}"))
    }

    async fn copy_to_task(&self, cx: &mut Context, from: CopyPath<'_>, task: &str, path: &str) -> Result<()> {
        let mut stream_options = pb::CopyStream {
            path: absolute_task_path(path),
            into: true,
            archive: self.archive,
            ..Default::default()
        };
        let local_path = match from {
            CopyPath::Local(local_path) => {
                let source =
                    std::path::absolute(local_path).context("cannot determine the current directory")?;
                let name = base_name(&source);
                stream_options.name = name
                    .into_string()
                    .map_err(|name| anyhow::anyhow!("the file name {name:?} is not UTF-8"))?;
                stream_options.contents = means_directory_contents(local_path);
                Some(source)
            }
            CopyPath::Stream | CopyPath::Task(..) => None,
        };
        let (sender, mut output) =
            open_task_stream(&mut cx.client().await?, task, StreamKind::Copy(stream_options)).await?;
        let follow =
            self.follow_link || local_path.as_ref().is_some_and(|_| means_directory_contents(&self.source));
        let work = tokio::task::spawn_blocking(move || -> io::Result<u64> {
            let mut writer = TaskWriter { sender, count: 0 };
            match local_path {
                Some(path) => {
                    let mut buffered = io::BufWriter::with_capacity(CHUNK_BYTES, &mut writer);
                    files::pack(&files::root()?, &path, follow, &mut buffered)?;
                    buffered.flush()?;
                }
                None => {
                    io::copy(&mut io::stdin().lock(), &mut writer)?;
                }
            }
            writer.send_input(Input::End(true))?;
            Ok(writer.count)
        });
        let acknowledged = receive(&mut output, |_| Ok(())).await;
        drop(output);
        let sent = work.await.context("the thread that creates the archive panicked")?;
        match (acknowledged, sent) {
            (Ok(()), Ok(count)) => self.print_summary(cx, count, &format!("to {task}:{path}")),
            // If the daemon closed the stream, its error explains why.
            (Err(error), Err(sent)) if sent.kind() == io::ErrorKind::BrokenPipe => Err(error),
            (_, Err(sent)) => Err(sent).with_context(|| self.source.clone()),
            (Err(error), Ok(_)) => Err(error),
        }
    }

    fn print_summary(&self, cx: &mut Context, bytes: u64, message: &str) -> Result<()> {
        if !self.quiet && io::stderr().is_terminal() {
            writeln!(cx.err, "copied {} {message}", crate::output::units::format_memory(bytes))?;
        }
        Ok(())
    }
}

/// Makes a path inside a task absolute. Relative paths start at the container's root directory.
fn absolute_task_path(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

/// The name of a file; `.` for the root directory.
fn base_name(path: &Path) -> OsString {
    path.file_name().map_or_else(|| ".".into(), Into::into)
}

/// Restores the trailing slash, which marks a directory, if the user's original argument `written` had one.
fn restore_trailing_slash(path: PathBuf, written: &str) -> PathBuf {
    if !written.ends_with('/') || path == Path::new("/") {
        return path;
    }
    let mut text = path.into_os_string();
    text.push("/");
    text.into()
}

async fn receive(
    mut output: impl std::borrow::BorrowMut<Streaming<pb::EnterOutput>>,
    mut take: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let output = output.borrow_mut();
    while let Some(message) = output.message().await.into_message()? {
        match message.what {
            Some(Output::Stdout(bytes)) => take(&bytes)?,
            Some(Output::ExitCode(_)) => return Ok(()),
            Some(Output::Failed(failed)) => bail!(Failure::general(failed.message)),
            _ => {}
        }
    }
    bail!("the node closed the connection before the copy was complete")
}

async fn receive_into(
    mut output: Streaming<pb::EnterOutput>,
    sender: &mpsc::Sender<io::Result<bytes::Bytes>>,
    copied: &mut u64,
) -> Result<()> {
    let truncated_error = || io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is truncated");
    loop {
        let payload = match output.message().await {
            Ok(Some(message)) => message.what,
            Ok(None) => {
                let _ = sender.send(Err(truncated_error())).await;
                bail!("the node closed the connection before the copy was complete");
            }
            Err(status) => {
                let _ = sender.send(Err(truncated_error())).await;
                return Err(failure_from_status(&status).into());
            }
        };
        match payload {
            Some(Output::Stdout(bytes)) => {
                *copied += bytes.len() as u64;
                if sender.send(Ok(bytes)).await.is_err() {
                    // The extraction thread has stopped, and reports its own error.
                    return Ok(());
                }
            }
            Some(Output::ExitCode(_)) => return Ok(()),
            Some(Output::Failed(failed)) => {
                let _ = sender.send(Err(truncated_error())).await;
                bail!(Failure::general(failed.message));
            }
            _ => {}
        }
    }
}

struct ChunkReader {
    receiver: mpsc::Receiver<io::Result<bytes::Bytes>>,
    chunk: bytes::Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.receiver.blocking_recv() {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}

/// A writer that sends the bytes to the task.
struct TaskWriter {
    sender: mpsc::Sender<pb::EnterInput>,
    count: u64,
}

impl TaskWriter {
    fn send_input(&self, input: Input) -> io::Result<()> {
        self.sender.blocking_send(input_message(input)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for TaskWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES);
        self.send_input(Input::Data(bytes::Bytes::copy_from_slice(&bytes[..count])))?;
        self.count += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_tasks_are_recognized_as_in_docker() {
        assert_eq!(parse_path("web.1:/etc/hosts"), CopyPath::Task("web.1", "/etc/hosts"));
        assert_eq!(parse_path("web.1:"), CopyPath::Task("web.1", ""));
        assert_eq!(parse_path("./a:b"), CopyPath::Local("./a:b"));
        assert_eq!(parse_path("/a:b"), CopyPath::Local("/a:b"));
        assert_eq!(parse_path("-"), CopyPath::Stream);
        assert!(
            means_directory_contents("web/.")
                && means_directory_contents(".")
                && !means_directory_contents("web/a.")
        );
        assert_eq!(restore_trailing_slash("/a/b".into(), "b/"), Path::new("/a/b/"));
    }
}
