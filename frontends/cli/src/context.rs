//! The execution context of a CLI command: its output streams and the daemon that it talks to.

use super::doctor::CheckMachine;
use super::failure::{Failure, format_error};
use super::output::progress::ProgressDisplay;
pub use super::output::terminal::Color;
use super::output::terminal::Output;
use super::remote::{DaemonAddress, Target};
use anyhow::{Context as _, Result};
use rswarm_client::{Client, SharedResponseAge};
use rswarm_deploy::{Level, Reporter, Warning};
use rswarm_proto::headers::Age;
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::PoisonError;

/// The process-level resources that a command uses.
pub struct Context {
    pub(crate) target: Target,
    /// Set if stale reads are allowed; holds the age of the oldest response.
    pub stale_read_age: Option<SharedResponseAge>,
    /// The writer for results (standard output).
    pub out: Output,
    /// The writer for progress, notes and errors (standard error).
    pub err: Output,
    /// Whether `err` is a terminal, whose lines can be redrawn.
    pub is_terminal: bool,
    /// Whether `err` uses colors.
    pub use_colors: bool,
    /// Width of `err` in characters.
    pub terminal_width: usize,
    /// Builds the full command tree, for `completion`.
    pub build_command: fn() -> clap::Command,
    /// Runs the machine checks in-process, for `doctor` without a daemon.
    pub check_machine: CheckMachine,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("daemon", &self.target.address)
            .field("live", &self.is_terminal)
            .finish_non_exhaustive()
    }
}

impl Context {
    /// Creates a context that writes to this process's standard output and standard error.
    pub fn with_stdio(
        target: Target,
        stale: bool,
        program: fn() -> clap::Command,
        check_machine: CheckMachine,
    ) -> Self {
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let live = io::stderr().is_terminal() && !dumb;
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let width = rustix::termios::tcgetwinsize(io::stderr()).map_or(0, |size| usize::from(size.ws_col));
        let colors = live && !no_color;
        let stdout: Box<dyn Write> = Box::new(io::BufWriter::new(io::stdout()));
        // A script that extracts values with a Go template needs them unescaped.
        let has_template = std::env::args_os().any(|arg| arg.to_string_lossy().contains("{{"));
        let is_script = has_template && !io::stdout().is_terminal();
        Self {
            target,
            stale_read_age: stale.then(SharedResponseAge::default),
            out: if is_script { Output::new_verbatim(stdout) } else { Output::new(stdout, colors) },
            err: Output::new(Box::new(io::stderr()), colors),
            is_terminal: live,
            use_colors: colors,
            terminal_width: if width == 0 { 80 } else { width },
            build_command: program,
            check_machine,
        }
    }

    /// Writes `text` to standard output.
    pub fn print(&mut self, text: &str) -> Result<()> {
        Ok(self.out.write_all(text.as_bytes())?)
    }

    /// Connects to the daemon.
    pub async fn client(&self) -> Result<Client> {
        Ok(self.connect(self.stale_read_age.clone()).await?)
    }

    /// Connects to the daemon, for callers that create their own clients.
    pub async fn connection(&self) -> rswarm_client::Result<rswarm_client::Connection> {
        self.target.connect().await
    }

    /// Connects to the daemon. With `ages`, stale reads are allowed, and their staleness is stored there.
    pub async fn connect(&self, ages: Option<SharedResponseAge>) -> rswarm_client::Result<Client> {
        Ok(self.target.connect().await?.client(ages))
    }

    /// Connects to the daemon. On a worker, a manager serves reads and masks values that look like secrets.
    pub async fn connect_or_masked(&self) -> rswarm_client::Result<Client> {
        Ok(self.target.connect().await?.masked_client())
    }

    /// The value of `--namespace` or `RSWARM_NAMESPACE`, which may be `*`.
    pub fn namespace(&self) -> Option<&str> {
        self.target.namespace.as_deref()
    }

    /// Whether the daemon is on another machine.
    pub fn is_remote(&self) -> bool {
        !matches!(self.target.address, DaemonAddress::Unix(_))
    }

    /// The daemon's socket, for a `feature` that needs the daemon to be on this machine.
    ///
    /// # Errors
    /// Returns a usage error with `help` as its hint if the daemon is remote.
    pub fn local_socket(&self, feature: &str, help: &str) -> Result<&Path, Failure> {
        let address = &self.target.address;
        let transport = match address {
            DaemonAddress::Unix(socket) => return Ok(socket),
            DaemonAddress::Ssh(_) => "SSH",
            DaemonAddress::Api(_) => "TLS",
        };
        Err(Failure::usage_error(format!("{feature} does not work over {transport} ({address})"))
            .with_help(help))
    }

    /// The current cluster time, used to compute the ages of objects. It differs from this machine's time if either
    /// clock is wrong.
    pub async fn cluster_now_ms(&self) -> u64 {
        let status = async { self.client().await.ok()?.brief_status().await.ok() };
        let offset = status.await.map_or(0, |status| status.clock_offset_ms);
        crate::output::units::now_ms().saturating_add_signed(offset)
    }

    /// The age of the oldest response so far, if stale reads are allowed.
    pub fn response_age(&self) -> Option<Age> {
        *self.stale_read_age.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints how stale the responses may be.
    pub fn print_staleness(&mut self) -> io::Result<()> {
        let Some(Age { index, staleness }) = self.response_age() else { return Ok(()) };
        let since = match staleness {
            Some(staleness) => format!("{:.1} s ago", staleness.as_secs_f64()),
            None => "never since the daemon started".into(),
        };
        writeln!(
            self.err,
            "Stale: showing this manager's state as of log entry {index}; last confirmed by the cluster: {since}"
        )
    }

    /// Asks whether to remove `description`.
    pub fn confirm_removal(&mut self, description: &str) -> Result<bool> {
        if !io::stdin().is_terminal() {
            let failure =
                Failure::usage_error("cannot prompt for confirmation: standard input is not a terminal");
            return Err(failure.with_help("use --force to skip the prompt").into());
        }
        writeln!(self.err, "WARNING! This will remove {description}")?;
        write!(self.err, "Are you sure you want to continue? [y/N] ")?;
        self.err.flush()?;
        let mut line = String::new();
        io::stdin().read_line(&mut line).context("cannot read the answer to the confirmation prompt")?;
        Ok(matches!(line.trim(), "y" | "Y" | "yes"))
    }

    /// Creates a progress display.
    pub fn new_progress(&self) -> ProgressDisplay {
        ProgressDisplay::new(self.is_terminal, self.terminal_width)
    }

    /// Returns `text` with the first occurrence of `part` colored, if colors are enabled.
    pub fn colorize(&self, color: Color, part: &str, text: &str) -> String {
        if self.use_colors { text.replacen(part, &color.paint(part), 1) } else { text.into() }
    }

    /// Prints the warnings from a manager's response.
    pub fn print_warnings(&mut self, warnings: &[String]) -> io::Result<()> {
        for warning in warnings {
            let line = self.colorize(Color::Yellow, "Warning:", &format!("Warning: {warning}"));
            writeln!(self.err, "{line}")?;
        }
        Ok(())
    }

    /// For commands that continue after errors: stores `error` as the final error and prints the previous one.
    pub fn record_error(
        &mut self,
        last: &mut Option<anyhow::Error>,
        error: impl Into<anyhow::Error>,
    ) -> io::Result<()> {
        match last.replace(error.into()) {
            Some(earlier) => self.err.write_all(format_error(&earlier).as_bytes()),
            None => Ok(()),
        }
    }

    /// Runs `action` for each object, continuing after failures.
    ///
    /// # Errors
    /// Returns the last error and prints the earlier ones.
    pub async fn run_for_each<T>(
        &mut self,
        objects: &[T],
        mut action: impl AsyncFnMut(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        let mut last_error = None;
        for object in objects {
            if let Err(error) = action(self, object).await {
                self.record_error(&mut last_error, error)?;
            }
        }
        self.out.flush()?;
        last_error.map_or(Ok(()), Err)
    }
}

impl Reporter for Context {
    fn warn(&mut self, warning: Warning) -> io::Result<()> {
        match warning.level() {
            Level::Warning => self.print_warnings(&[warning.to_string()]),
            Level::Note => {
                let line = self.colorize(Color::Yellow, "Note:", &format!("Note: {warning}"));
                writeln!(self.err, "{line}")
            }
            Level::Info => writeln!(self.err, "Note: {warning}"),
        }
    }
}
