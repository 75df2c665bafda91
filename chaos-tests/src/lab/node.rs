//! One node of a lab, and commands run inside it.

use std::{
    ffi::{OsStr, OsString},
    io::{ErrorKind, Read},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use rswarm_netoverlay::device::netns::Netns;

use super::{Lab, form::CONTROL_PORT, machine, process::Process, record::Record, running_init, vm};

/// The result of a command in a node.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The command line, for messages.
    pub command: String,
    /// Its exit code; 128 plus the signal number if it was killed.
    pub code: i32,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl CommandOutput {
    /// Its standard output if it succeeded, else an error with all its output.
    pub fn ok(self) -> Result<String> {
        if self.code == 0 {
            return Ok(self.stdout);
        }
        let output = [self.stderr.trim(), self.stdout.trim()].join("\n");
        bail!("{} failed with code {}: {}", self.command, self.code, output.trim())
    }
}

/// One node of a lab.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    pub(super) lab: &'a Lab,
    pub(super) name: &'a str,
}

impl Node<'_> {
    /// Its name.
    pub fn name(&self) -> &str {
        self.name
    }

    /// Its address.
    pub fn address(&self) -> Result<Ipv4Addr> {
        let record = self.lab.record()?;
        record.require_attached()?;
        Ok(record.subnet.context("the lab has no network yet")?.node(record.node(self.name)?.number))
    }

    /// The path of its daemon's log.
    pub fn log(&self) -> PathBuf {
        self.lab.directory.join(self.name).join("daemon.log")
    }

    /// Its root directory, as this machine sees it.
    pub fn root(&self) -> Result<PathBuf> {
        let record = self.lab.record()?;
        if record.backend.is_vm() {
            bail!("{} is a VM, so its files are not accessible from the host", self.name);
        }
        let init = running_init(record.node(self.name)?)?;
        Ok(format!("/proc/{}/root", init.pid).into())
    }

    /// Whether this node can reach another: a connection to its control port is accepted or refused within `timeout`.
    pub fn reaches(&self, other: &str, timeout: Duration) -> Result<bool> {
        let record = self.lab.record()?;
        let init = running_init(record.node(self.name)?)?;
        let target = SocketAddr::new(self.lab.node(other).address()?.into(), CONTROL_PORT);
        if record.backend.is_vm() {
            return vm::enter::reaches(init, target, timeout);
        }
        let namespace = Netns::open(Path::new(&format!("/proc/{}/ns/net", init.pid)))?;
        let reached = namespace.run(|| is_reachable(target, timeout))?;
        reached.with_context(|| format!("cannot probe {target} from {}", self.name))
    }

    /// A command that runs `args` inside the node, with `rswarm` on the path and connected to the node's
    /// daemon. Exits with the code of `args`, or 128 plus its signal.
    pub fn command<W: AsRef<OsStr>>(&self, args: &[W]) -> Result<Command> {
        let record = self.lab.record()?;
        let node = record.node(self.name)?;
        let init = running_init(node)?;
        if self.lab.is_paused(record.backend, node, init) {
            bail!("{0} is paused; resume it with `rswarm lab resume {0}`", self.name);
        }
        let mut command = Command::new(&record.program);
        command.arg(machine::ENTER_COMMAND).arg(&self.lab.directory).arg(self.name).arg("--").args(args);
        Ok(command)
    }

    /// Runs a command inside the node for at most a minute.
    pub fn exec<W: AsRef<OsStr>>(&self, args: &[W]) -> Result<CommandOutput> {
        self.exec_within(args, Duration::from_secs(60))
    }

    /// Runs a command inside the node; it is killed when `timeout` has passed.
    pub fn exec_within<W: AsRef<OsStr>>(&self, args: &[W], timeout: Duration) -> Result<CommandOutput> {
        run_with_timeout(self.command(args)?, describe_command(args, self.name), timeout)
    }

    /// Runs `rswarm` with these arguments on this machine, connected to the node's daemon; it is killed when
    /// `timeout` has passed. Cheaper than [`Node::rswarm_within`], which enters the node.
    pub fn call<W: AsRef<OsStr>>(&self, arguments: &[W], timeout: Duration) -> Result<CommandOutput> {
        self.client()?.call(arguments, timeout)
    }

    /// A reusable client of the node's daemon, which survives daemon restarts.
    pub fn client(&self) -> Result<DaemonClient> {
        let record = self.lab.record()?;
        record.node(self.name)?;
        Ok(DaemonClient::Node { directory: self.lab.directory.clone(), name: self.name.to_string() })
    }

    /// Runs `rswarm` with these arguments inside the node for at most a minute.
    pub fn rswarm<W: AsRef<OsStr>>(&self, arguments: &[W]) -> Result<CommandOutput> {
        self.rswarm_within(arguments, Duration::from_secs(60))
    }

    /// Runs `rswarm` with these arguments inside the node; it is killed when `timeout` has passed.
    pub fn rswarm_within<W: AsRef<OsStr>>(
        &self,
        arguments: &[W],
        timeout: Duration,
    ) -> Result<CommandOutput> {
        let args: Vec<OsString> =
            [OsString::from("rswarm")].into_iter().chain(arguments.iter().map(Into::into)).collect();
        self.exec_within(&args, timeout)
    }
}

/// Whether this address is reachable from here, even if it refuses the connection.
pub(super) fn is_reachable(target: SocketAddr, timeout: Duration) -> std::io::Result<bool> {
    match TcpStream::connect_timeout(&target, timeout) {
        Ok(_) => Ok(true),
        Err(error) => match error.kind() {
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Ok(true),
            ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => Ok(false),
            _ => Err(error),
        },
    }
}

/// Runs a command to completion, or kills it when `timeout` has passed.
fn run_with_timeout(mut command: Command, command_line: String, timeout: Duration) -> Result<CommandOutput> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot run {command_line}"))?;
    let stdout = drain(child.stdout.take());
    let stderr = drain(child.stderr.take());
    let process = Process::find(child.id() as i32);
    let in_time = process.map_or(Ok(true), |process| process.wait(timeout));
    if !in_time.context("cannot wait for a command")? {
        child.kill().context("cannot kill a command")?;
        let _ = child.wait();
        let output = [collect(&stderr), collect(&stdout)].concat();
        let lines: Vec<&str> = output.trim().lines().collect();
        let last = lines[lines.len().saturating_sub(QUOTED_OUTPUT_LINES)..].join("\n");
        bail!(
            "{command_line} did not exit within {timeout:?}{}{last}",
            if last.is_empty() { "" } else { "; last output:\n" }
        );
    }
    let status = child.wait().context("cannot wait for a command")?;
    let code = status
        .code()
        .unwrap_or_else(|| 128 + std::os::unix::process::ExitStatusExt::signal(&status).unwrap_or_default());
    Ok(CommandOutput { command: command_line, code, stdout: collect(&stdout), stderr: collect(&stderr) })
}

fn describe_command<W: AsRef<OsStr>>(args: &[W], node: &str) -> String {
    let args: Vec<_> = args.iter().map(|arg| arg.as_ref().to_string_lossy()).collect();
    let line = args.join(" ");
    match line.char_indices().nth(QUOTED_COMMAND_MAX) {
        Some((at, _)) => format!("`{} …` on {node}", &line[..at]),
        None => format!("`{line}` on {node}"),
    }
}

/// A client of a daemon on this machine.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the fields are self-explanatory")]
pub enum DaemonClient {
    /// The current daemon of a lab's node.
    Node { directory: PathBuf, name: String },
    /// The daemon that listens at a socket of this machine.
    Local { program: PathBuf, socket: PathBuf },
}

impl DaemonClient {
    /// Runs `rswarm` with these arguments; it is killed when `timeout` has passed.
    ///
    /// # Errors
    /// If the node is off or the command times out. A nonzero exit code is not an error.
    pub fn call<W: AsRef<OsStr>>(&self, arguments: &[W], timeout: Duration) -> Result<CommandOutput> {
        let (program, socket, name) = match self {
            Self::Node { directory, name } => {
                let record = Record::read(directory)?.context("the lab no longer exists")?;
                let init = running_init(record.node(name)?)?;
                let socket = format!("/proc/{}/root{}", init.pid, machine::SOCKET);
                (record.program, socket.into(), name.as_str())
            }
            Self::Local { program, socket } => (program.clone(), socket.clone(), "this machine"),
        };
        let mut command = Command::new(program);
        command.arg("--socket").arg(socket).args(arguments);
        if matches!(self, Self::Node { .. }) {
            // The command runs on this machine, so `init` and `join` would probe this machine's resolver.
            command.env("RSWARM_EGRESS_TARGET", "none");
        }
        run_with_timeout(command, describe_command(arguments, name), timeout)
    }
}

/// The maximum number of characters of a command line to quote in messages.
const QUOTED_COMMAND_MAX: usize = 200;

/// The number of output lines to quote when a command times out.
const QUOTED_OUTPUT_LINES: usize = 6;

/// The maximum number of bytes of a command's output to keep.
const OUTPUT_MAX: u64 = 16 << 20;

/// How long to wait for output after a command has exited. A background child may hold the pipe open forever.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// Reads a pipe to EOF in chunks, on a separate thread.
fn drain(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<Vec<u8>> {
    let (chunks, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut pipe = pipe.into_iter().map(|pipe| pipe.take(OUTPUT_MAX)).next();
        while let Some(pipe) = &mut pipe {
            let mut chunk = vec![0; 64 << 10];
            match pipe.read(&mut chunk) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return,
                Ok(length) => {
                    chunk.truncate(length);
                    if chunks.send(chunk).is_err() {
                        return;
                    }
                }
            }
        }
    });
    receiver
}

fn collect(chunks: &mpsc::Receiver<Vec<u8>>) -> String {
    let deadline = Instant::now() + OUTPUT_TIMEOUT;
    let mut bytes = Vec::new();
    while let Ok(chunk) = chunks.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        bytes.extend(chunk);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
