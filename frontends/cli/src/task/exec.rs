//! `rswarm exec -it web.1 sh`

use super::input::{FlowControlCredit, forward_stdin};
use super::{input_message, open_task_stream, relay_output};
use crate::output::raw_mode::{RawModeGuard, window_size};
use crate::service::env_file;
use crate::service::flags::EnvVarArg;
use crate::stack::edits::warn_about_edits_in_task;
use crate::stack::short_names;
use crate::{Client, Context, Failure, IntoMessage, SilentExit, pb};
use anyhow::{Context as _, Result, bail};
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use std::io::{IsTerminal, Write as _};
use std::path::PathBuf;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Run a command in a running task
#[derive(Debug, clap::Args)]
pub struct Exec {
    #[command(flatten)]
    options: ExecOptions,
    #[command(flatten)]
    streams: StreamOptions,
    /// Task name (such as `web.1`), ID or ID prefix, or a service to use its first running task
    task: String,
    /// Command and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// The environment of a command in a task.
#[derive(Debug, clap::Args)]
pub struct ExecOptions {
    #[command(flatten)]
    container: crate::container_flag::ContainerFlag,
    /// Run the command in the background
    #[arg(short, long)]
    detach: bool,
    /// Set an environment variable; NAME alone takes the value from this shell
    #[arg(short, long = "env", value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Read environment variables from a file, one per line
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Run as this user: `user[:group]`, by name or number
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
}

/// How a command is connected to this process.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct StreamOptions {
    /// Forward standard input
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub tty: bool,
}

impl Exec {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let task = short_names::expand_to_task(cx, &mut client, &self.task).await?;
        warn_about_edits_in_task(cx, &mut client, &task).await?;
        self.options.run(cx, &mut client, &task, self.command, self.streams).await
    }
}

impl ExecOptions {
    /// Runs a command in a task, and exits with its exit code.
    pub async fn run(
        self,
        cx: &mut Context,
        client: &mut Client,
        task: &str,
        command: Vec<String>,
        streams: StreamOptions,
    ) -> Result<()> {
        let task = &*self.container.qualify_name(task);
        let stdin = std::io::stdin();
        if streams.tty && streams.interactive && !self.detach && !stdin.is_terminal() {
            let failure = Failure::general("standard input is not a terminal");
            bail!(failure.with_help("omit -t to forward input from a file or a pipe"));
        }
        let stream_options = pb::ExecStream {
            args: command,
            env: collect_env_vars(&self.env_file, self.env)?,
            user: self.user.unwrap_or_default(),
            workdir: self.workdir.unwrap_or_default(),
            stdin: streams.interactive && !self.detach,
            tty: streams.tty.then(window_size),
            detach: self.detach,
        };
        let with_stdin = stream_options.stdin;
        let (sender, mut output) = open_task_stream(client, task, StreamKind::Exec(stream_options)).await?;
        let credit = FlowControlCredit::default();
        loop {
            let message = output.message().await.into_message().with_context(|| task.to_owned())?;
            match message.and_then(|message| message.what) {
                Some(Output::Opened(_)) if self.detach => return Ok(()),
                Some(Output::Opened(_)) => break,
                Some(Output::Credit(bytes)) => credit.grant(bytes),
                Some(Output::Failed(failed)) => return Err(report_start_failure(cx, task, &failed)?),
                Some(_) => {}
                None => bail!("{task}: the node closed the connection"),
            }
        }
        let _raw = (streams.tty && with_stdin).then(RawModeGuard::enable).flatten();
        if streams.tty {
            tokio::spawn(forward_resizes(sender.clone()));
        }
        if with_stdin {
            let sender = sender.clone();
            let credit = credit.clone();
            let forward = move || forward_stdin(&sender, &credit, |bytes| (bytes.to_vec(), false));
            std::thread::Builder::new().name("stdin".into()).spawn(forward)?;
        }
        relay_output(cx, task, "the command", &mut output, &credit).await
    }
}

/// Prints why a command was not started, and returns the exit code for it.
fn report_start_failure(cx: &mut Context, task: &str, failed: &pb::EnterFailed) -> Result<anyhow::Error> {
    writeln!(cx.err, "Error: {task}: {}", failed.message)?;
    Ok(SilentExit(u8::try_from(failed.code).unwrap_or(1)).into())
}

/// The variables from env files, followed by those from options, which override them.
fn collect_env_vars(files: &[PathBuf], env_args: Vec<String>) -> Result<Vec<String>> {
    let mut variables = Vec::new();
    for path in files {
        let file_variables = env_file::read(path)?.into_iter().filter_map(EnvVarArg::resolve);
        variables.extend(file_variables.map(|variable| format!("{}={}", variable.name, variable.value)));
    }
    variables.extend(env_args.into_iter().filter_map(resolve_env_var));
    Ok(variables)
}

/// An environment variable. `NAME` alone takes its value from this process; `None` if it is not set here.
fn resolve_env_var(entry: String) -> Option<String> {
    if entry.contains('=') {
        return Some(entry);
    }
    std::env::var(&entry).ok().map(|value| format!("{entry}={value}"))
}

pub(super) async fn forward_resizes(sender: mpsc::Sender<pb::EnterInput>) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    while changes.recv().await.is_some() {
        if sender.send(input_message(Input::Resize(window_size()))).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;

    #[test]
    fn options_after_the_task_belong_to_the_command() {
        let argv = ["exec", "-it", "-e", "A=b", "web.1", "ls", "-l", "--all", "-u"];
        let exec: Exec = arguments(argv).expect("it parses");
        assert!(exec.streams.interactive && exec.streams.tty && exec.options.user.is_none());
        assert_eq!((exec.task.as_str(), exec.command.join(" ").as_str()), ("web.1", "ls -l --all -u"));
        assert!(arguments::<Exec>(["exec", "web.1"]).is_err());
    }

    #[test]
    fn variables_of_options_follow_those_of_files() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "# one\nA=1\nB=2\n").expect("it is written");
        let path = file.path().to_str().expect("a name");
        let argv = ["exec", "--env-file", path, "-e", "A=3", "web.1", "env"];
        let exec: Exec = arguments(argv).expect("it parses");
        assert_eq!(
            collect_env_vars(&exec.options.env_file, exec.options.env).expect("a file of variables"),
            ["A=1", "B=2", "A=3"]
        );
        collect_env_vars(&["/nothing/here".into()], Vec::new()).expect_err("there is no such file");
    }

    #[test]
    fn a_variable_without_a_value_comes_from_the_local_environment() {
        assert_eq!(resolve_env_var("A=".into()).as_deref(), Some("A="));
        assert_eq!(resolve_env_var("RSWARM_NO_SUCH_VARIABLE".into()), None);
    }
}
