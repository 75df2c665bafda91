//! Shows the progress of builds: redrawn on a terminal, or as a plain log. When the plain log is not shown, it goes to
//! a temporary file that is kept after a failure.
//!
//! Write errors are ignored, so that a closed pipe cannot change the outcome of a build.

mod live;
#[cfg(test)]
mod tests;

use super::Progress;
use super::shell::Shell;
use crate::output::units;
use crate::pb;
use anyhow::Result;
use live::Screen;
use pb::build_step::State;
use rswarm_deploy::build::text::{LineBuffer, sanitize};
use rswarm_deploy::build::{BuildObserver, DebugShell};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::time::Instant;
use tempfile::NamedTempFile;
use tokio::sync::mpsc::Sender;

/// How many of a running step's latest output lines are shown on a terminal.
const TAIL_LINES: usize = 6;

pub struct Display<W = BufWriter<io::Stderr>> {
    out: W,
    mode: Progress,
    screen: Option<Screen>,
    log_file: Option<BufWriter<NamedTempFile>>,
    has_output: bool,
    running: BTreeMap<usize, Step>,
    step_count: usize,
}

struct Step {
    /// The latest state, with sanitized text.
    status: pb::BuildStep,
    started: Instant,
    partial_line: LineBuffer,
    tail: VecDeque<String>,
}

impl Display {
    pub fn on_stderr(mode: Progress) -> Self {
        let is_terminal =
            io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        let mode = match mode {
            Progress::Auto if is_terminal => Progress::Tty,
            Progress::Auto => Progress::Plain,
            mode => mode,
        };
        Self::new(BufWriter::new(io::stderr()), mode)
    }
}

impl<W: Write> Display<W> {
    fn new(out: W, mode: Progress) -> Self {
        let create = || tempfile::Builder::new().prefix("rswarm-build-").suffix(".log").tempfile().ok();
        Self {
            out,
            mode,
            screen: (mode == Progress::Tty).then(Screen::new),
            log_file: (mode != Progress::Plain).then(create).flatten().map(BufWriter::new),
            has_output: false,
            running: BTreeMap::new(),
            step_count: 0,
        }
    }

    /// Prints text at once, above the running steps.
    pub fn print(&mut self, text: &str) {
        let erase = self.screen.as_mut().map(Screen::erase).unwrap_or_default();
        let lines: String = text.lines().map(|line| sanitize(line) + "\n").collect();
        self.write(&(erase + &lines));
    }

    pub fn draw(&mut self) {
        let screen = self.screen.as_mut().filter(|_| self.step_count > 0);
        let frame = screen.map(|screen| screen.frame(&self.running, self.step_count, live::terminal_size()));
        self.write(&frame.unwrap_or_default());
    }

    /// Shows the remaining steps as canceled, and stops drawing.
    pub fn finish(&mut self, outcome: &str) {
        for (number, mut step) in std::mem::take(&mut self.running) {
            step.status.set_state(State::Canceled);
            step.status.elapsed_us = step.started.elapsed().as_micros() as u64;
            self.complete(number, &step);
        }
        let screen = self.screen.take().filter(|_| self.step_count > 0);
        self.write(&screen.map(|screen| screen.last_frame(self.step_count, outcome)).unwrap_or_default());
    }

    /// Keeps the log file and prints its path, if any step had output.
    pub fn keep_log(&mut self) {
        let file = self.log_file.take().filter(|_| self.has_output);
        if let Some((_, path)) = file.and_then(|file| file.into_inner().ok()?.keep().ok()) {
            self.print(&format!("Full build log: {}", path.display()));
        }
    }

    fn complete(&mut self, number: usize, step: &Step) {
        if let Some(line) = step.partial_line.peek() {
            self.append_to_log(&format!("#{number} {line}"));
        }
        if let Some(bytes) = step.transferred() {
            self.append_to_log(&format!("#{number} transferred {bytes}"));
        }
        self.append_to_log(&match step.status.state() {
            State::Cached | State::Canceled => format!("#{number} {}", step.outcome()),
            _ => format!("#{number} {} {:.1}s", step.outcome(), step.seconds()),
        });
        if let Some(screen) = &mut self.screen {
            screen.complete(step);
        }
    }

    /// Appends a line to the plain log.
    fn append_to_log(&mut self, line: &str) {
        if self.mode == Progress::Plain {
            let _ = writeln!(self.out, "{line}");
        }
        // Discard the log file after a write error: it is incomplete, and probably fills the disk.
        self.log_file.take_if(|file| writeln!(file, "{line}").is_err());
    }

    fn write(&mut self, text: &str) {
        let _ = self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush());
    }
}

impl<W: Write> BuildObserver for Display<W> {
    fn warning(&mut self, label: &str, message: &str) {
        self.print(&format!("Warning: {}", with_label(label, message)));
    }

    fn fetching(&mut self, repository: &str) {
        if self.mode != Progress::Quiet {
            self.print(&format!("Fetching {repository}"));
        }
    }

    fn step_added(&mut self) -> usize {
        self.step_count += 1;
        self.step_count
    }

    fn step_changed(&mut self, number: usize, label: &str, mut status: pb::BuildStep) {
        status.name = with_label(label, &status.name);
        status.reason = sanitize(&status.reason);
        let mut step = self.running.remove(&number).unwrap_or_else(|| {
            self.append_to_log(&format!("#{number} {}", status.name));
            let (status, partial_line, tail) = Default::default();
            Step { status, started: Instant::now(), partial_line, tail }
        });
        if !status.reason.is_empty() && status.reason != step.status.reason {
            self.append_to_log(&format!("#{number} ({})", status.reason));
        }
        step.status = status;
        match step.status.state() {
            State::Running => _ = self.running.insert(number, step),
            _ => self.complete(number, &step),
        }
    }

    fn step_output(&mut self, number: usize, data: &[u8]) {
        let Some(mut step) = self.running.remove(&number) else { return };
        self.has_output = true;
        for line in step.partial_line.push(data) {
            self.append_to_log(&format!("#{number} {line}"));
            if step.tail.len() == TAIL_LINES {
                step.tail.pop_front();
            }
            step.tail.push_back(line);
        }
        self.running.insert(number, step);
    }

    fn shell_started(
        &mut self,
        failure: &str,
        input: Sender<pb::BuildInput>,
        has_terminal: bool,
    ) -> Result<Box<dyn DebugShell>> {
        self.finish("FAILED");
        self.print(&format!("{failure}\nOpening a shell in the failed step; `exit` ends the build."));
        Ok(Box::new(Shell::start(input, has_terminal)?))
    }
}

impl Step {
    fn outcome(&self) -> &'static str {
        match self.status.state() {
            State::Failed => "ERROR",
            state => state.as_str_name(),
        }
    }

    fn seconds(&self) -> f64 {
        match self.status.state() {
            State::Running => self.started.elapsed().as_secs_f64(),
            _ => self.status.elapsed_us as f64 / 1e6,
        }
    }

    fn transferred(&self) -> Option<String> {
        match (self.status.done_bytes, self.status.total_bytes) {
            (0, 0) => None,
            (done, total) if done < total => Some(format!("{} / {}", units::size(done), units::size(total))),
            (done, _) => Some(units::size(done)),
        }
    }
}

/// Adds a service's name as Compose does: `[web 2/5] RUN make`.
fn with_label(label: &str, text: &str) -> String {
    sanitize(&match text.strip_prefix('[') {
        _ if label.is_empty() => text.to_owned(),
        Some(rest) => format!("[{label} {rest}"),
        None => format!("[{label}] {text}"),
    })
}
