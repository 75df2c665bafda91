//! Progress on a terminal. Finished steps scroll away, and only the running ones below them are redrawn.

use super::{State, Step, TAIL_LINES};
use rswarm_deploy::build::text::truncate;
use std::collections::BTreeMap;
use std::time::Instant;
use unicode_width::UnicodeWidthStr as _;

const SPINNER: [char; 10] = ['⠋', '⠙', '⠹', '⠸', '⠼', '⠴', '⠦', '⠧', '⠇', '⠏'];
// Parameters of the SGR escape sequence.
const NORMAL: u8 = 0;
const DIM: u8 = 2;
const RED: u8 = 31;
const YELLOW: u8 = 33;
const BLUE: u8 = 34;

pub struct Screen {
    pub use_colors: bool,
    started: Instant,
    /// The lines of the steps that have finished since the last frame.
    completed: String,
    drawn_lines: usize,
}

/// The rows and columns of standard error.
pub fn terminal_size() -> (usize, usize) {
    let size =
        rustix::termios::tcgetwinsize(std::io::stderr()).ok().filter(|it| it.ws_row > 0 && it.ws_col > 0);
    size.map_or((24, 80), |size| (size.ws_row.into(), size.ws_col.into()))
}

impl Screen {
    pub fn new() -> Self {
        let use_colors = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self { use_colors, started: Instant::now(), completed: String::new(), drawn_lines: 0 }
    }

    pub fn complete(&mut self, step: &Step) {
        self.completed += &self.step_line(step, terminal_size().1 - 1);
    }

    /// The output that removes the last frame, and prints the steps that have finished since.
    pub fn erase(&mut self) -> String {
        let completed = std::mem::take(&mut self.completed);
        match std::mem::take(&mut self.drawn_lines) {
            0 => completed,
            count => format!("\x1b[{count}A\r\x1b[J{completed}"),
        }
    }

    /// Returns the output that replaces the previous frame. A frame is limited to the terminal's height, because lines
    /// that scroll off cannot be redrawn.
    pub fn frame(
        &mut self,
        running: &BTreeMap<usize, Step>,
        total: usize,
        (rows, columns): (usize, usize),
    ) -> String {
        let rows = rows.saturating_sub(2);
        let width = columns - 1;
        let tail_lines = (rows / running.len().max(1)).saturating_sub(1).min(TAIL_LINES);
        let mut lines = Vec::new();
        for step in running.values().take(rows) {
            lines.push(self.step_line(step, width));
            let partial = step.partial_line.peek();
            let tail: Vec<_> = step.tail.iter().chain(&partial).rev().take(tail_lines).collect();
            lines.extend(tail.iter().rev().map(|line| self.line(DIM, &format!("    {line}"), width)));
        }
        lines.push(self.line(NORMAL, &self.summary(total - running.len(), total), width));
        let erase = self.erase();
        self.drawn_lines = lines.len();
        erase + &lines.concat()
    }

    pub fn last_frame(mut self, total: usize, outcome: &str) -> String {
        format!("{}{} {outcome}\n", self.erase(), self.summary(total, total))
    }

    fn summary(&self, done: usize, total: usize) -> String {
        format!("[+] Building {:.1}s ({done}/{total})", self.started.elapsed().as_secs_f64())
    }

    fn step_line(&self, step: &Step, width: usize) -> String {
        let spinner = SPINNER[(self.started.elapsed().as_millis() / 100) as usize % SPINNER.len()];
        let (style, mark) = match step.status.state() {
            State::Running => (NORMAL, format!("{spinner} ")),
            State::Done => (BLUE, "=>".to_owned()),
            State::Cached => (BLUE, format!("=> {}", step.outcome())),
            State::Failed => (RED, format!("=> {}", step.outcome())),
            State::Canceled => (YELLOW, format!("=> {}", step.outcome())),
        };
        let detail = step.transferred().unwrap_or_else(|| step.status.reason.clone());
        let right = format!("  {} {:>5.1}s", truncate(&detail, width * 2 / 5), step.seconds());
        let available_width = width.saturating_sub(right.width());
        let left = truncate(&format!(" {mark} {}", step.status.name), available_width);
        self.line(
            style,
            &format!("{left}{}{right}", " ".repeat(available_width.saturating_sub(left.width()))),
            width,
        )
    }

    fn line(&self, style: u8, text: &str, width: usize) -> String {
        let text = truncate(text, width);
        if self.use_colors && style != NORMAL { format!("\x1b[{style}m{text}\x1b[0m\n") } else { text + "\n" }
    }
}
