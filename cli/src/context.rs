//! The output of a command, and the daemon that it talks to.

use super::doctor::CheckMachine;
use super::failure::{Failure, report};
use super::output::progress::Progress;
pub use super::output::terminal::Color;
use super::output::terminal::Output;
use anyhow::{Context as _, Result};
use rswarm_client::{Ages, Client};
use rswarm_proto::headers::Age;
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::PoisonError;

/// The resources of the process that a command uses.
pub struct Context {
    /// The daemon's socket.
    pub socket: PathBuf,
    /// Set if answers may be old; holds the age of the oldest.
    pub stale: Option<Ages>,
    /// Results.
    pub out: Output,
    /// Progress, notes and errors.
    pub err: Output,
    /// Whether `err` is a terminal, whose lines can be redrawn.
    pub live: bool,
    /// Whether `err` shows colours.
    pub colours: bool,
    /// Characters in a line of `err`.
    pub width: usize,
    /// Describes all commands of the program, for `completion`.
    pub program: fn() -> clap::Command,
    /// Checks this machine in this process, for `doctor` without a daemon.
    pub check_machine: CheckMachine,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("socket", &self.socket)
            .field("live", &self.live)
            .finish_non_exhaustive()
    }
}

impl Context {
    /// Standard output and standard error of this process.
    pub fn of_process(
        socket: PathBuf,
        stale: bool,
        program: fn() -> clap::Command,
        check_machine: CheckMachine,
    ) -> Self {
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let live = io::stderr().is_terminal() && !dumb;
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let width = rustix::termios::tcgetwinsize(io::stderr()).map_or(0, |size| usize::from(size.ws_col));
        let colours = live && !no_color;
        let stdout: Box<dyn Write> = Box::new(io::BufWriter::new(io::stdout()));
        // A script that picks values with a Go template needs them as they are.
        let has_template = std::env::args_os().any(|arg| arg.to_string_lossy().contains("{{"));
        let is_script = has_template && !io::stdout().is_terminal();
        Self {
            socket,
            stale: stale.then(Ages::default),
            out: if is_script { Output::verbatim(stdout) } else { Output::new(stdout, colours) },
            err: Output::new(Box::new(io::stderr()), colours),
            live,
            colours,
            width: if width == 0 { 80 } else { width },
            program,
            check_machine,
        }
    }

    /// Prints a result.
    pub fn print(&mut self, text: &str) -> Result<()> {
        Ok(self.out.write_all(text.as_bytes())?)
    }

    /// Connects to the daemon.
    pub async fn client(&self) -> Result<Client> {
        Ok(rswarm_client::connect(&self.socket, self.stale.clone()).await?)
    }

    /// The cluster's time, against which the ages of its objects are measured. It differs from this machine's clock
    /// while either is wrong.
    pub async fn cluster_now_ms(&self) -> u64 {
        let status = async { self.client().await.ok()?.brief_status().await.ok() };
        let offset = status.await.map_or(0, |status| status.clock_offset_ms);
        crate::output::units::now_ms().saturating_add_signed(offset)
    }

    /// The age of the oldest answer so far, if answers may be old.
    pub fn age(&self) -> Option<Age> {
        *self.stale.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints how old the answers may be.
    pub fn tell_age(&mut self) -> io::Result<()> {
        let Some(Age { index, unheard }) = self.age() else { return Ok(()) };
        let since = match unheard {
            Some(unheard) => format!("{:.1} s ago", unheard.as_secs_f64()),
            None => "not since the daemon started".into(),
        };
        writeln!(
            self.err,
            "Stale: this is what this manager knows as of entry {index}; the cluster last confirmed it {since}"
        )
    }

    /// Asks whether to remove `what`.
    pub fn confirms_removal(&mut self, what: &str) -> Result<bool> {
        if !io::stdin().is_terminal() {
            let failure = Failure::usage("standard input is no terminal, so nobody can be asked");
            return Err(failure.help("say --force").into());
        }
        writeln!(self.err, "WARNING! This will remove {what}")?;
        write!(self.err, "Are you sure you want to continue? [y/N] ")?;
        self.err.flush()?;
        let mut line = String::new();
        io::stdin().read_line(&mut line).context("cannot read the answer")?;
        Ok(matches!(line.trim(), "y" | "Y" | "yes"))
    }

    /// A display of progress.
    pub fn progress(&self) -> Progress {
        Progress::new(self.live, self.width)
    }

    /// `text` with its first `part` in colour, if colours are shown.
    pub fn paint(&self, colour: Color, part: &str, text: &str) -> String {
        match self.colours {
            true => text.replacen(part, &colour.paint(part), 1),
            false => text.into(),
        }
    }

    /// Prints the warnings in a manager's answer.
    pub fn warn(&mut self, warnings: &[String]) -> io::Result<()> {
        for warning in warnings {
            let line = self.paint(Color::Yellow, "Warning:", &format!("Warning: {warning}"));
            writeln!(self.err, "{line}")?;
        }
        Ok(())
    }

    /// Keeps the error with which a command ends that goes on after errors, and prints the one before it.
    pub fn keep(
        &mut self,
        last: &mut Option<anyhow::Error>,
        error: impl Into<anyhow::Error>,
    ) -> io::Result<()> {
        match last.replace(error.into()) {
            Some(earlier) => self.err.write_all(report(&earlier).as_bytes()),
            None => Ok(()),
        }
    }

    /// Does something for each object that a command names. If that fails for one, the others still get their turn.
    ///
    /// # Errors
    /// The last one; those before it are printed.
    pub async fn each<T>(
        &mut self,
        objects: &[T],
        mut act: impl AsyncFnMut(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        let mut wrong = None;
        for object in objects {
            if let Err(error) = act(self, object).await {
                self.keep(&mut wrong, error)?;
            }
        }
        self.out.flush()?;
        wrong.map_or(Ok(()), Err)
    }
}
