//! The progress that is shown while a command waits: on a terminal, lines that are redrawn in place;
//! elsewhere, a new line for each change.

use super::terminal::Output;
use std::io::{self, Write};

/// A multiline progress display that is redrawn in place on a terminal.
#[derive(Debug)]
pub struct ProgressDisplay {
    pub(super) is_terminal: bool,
    width: usize,
    drawn_lines: Vec<String>,
}

impl ProgressDisplay {
    /// Creates a display. If `live` is true, lines are redrawn in place and truncated to fit `width` columns.
    pub fn new(live: bool, width: usize) -> Self {
        Self { is_terminal: live, width: width.max(20), drawn_lines: Vec::new() }
    }

    /// Shows these lines in place of the previous ones. Without a terminal, only new lines are printed.
    pub fn redraw(&mut self, out: &mut Output<impl Write>, lines: Vec<String>) -> io::Result<()> {
        if lines == self.drawn_lines {
            return Ok(());
        }
        if self.is_terminal {
            self.clear(out)?;
            for line in &lines {
                let cut: String = line.chars().take(self.width - 1).collect();
                writeln!(out, "{cut}")?;
            }
        } else {
            for line in lines.iter().filter(|line| !self.drawn_lines.contains(line)) {
                writeln!(out, "{line}")?;
            }
        }
        self.drawn_lines = lines;
        out.flush()
    }

    /// Removes the lines from the terminal.
    pub fn clear(&mut self, out: &mut Output<impl Write>) -> io::Result<()> {
        if self.is_terminal && !self.drawn_lines.is_empty() {
            // Moves up to the first line, and erases everything from there on.
            write!(out.raw_writer(), "\x1b[{}A\r\x1b[J", self.drawn_lines.len())?;
        }
        self.drawn_lines.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(live: bool, frames: &[&[&str]]) -> String {
        let mut out = Output::new(Vec::new(), false);
        let mut progress = ProgressDisplay::new(live, 40);
        for frame in frames {
            let lines = frame.iter().map(ToString::to_string).collect();
            progress.redraw(&mut out, lines).expect("a vector takes everything");
        }
        String::from_utf8(out.raw_writer().clone()).expect("it is text")
    }

    #[test]
    fn without_a_terminal_each_change_prints_a_line() {
        let frames: &[&[&str]] =
            &[&["web 0/2", "1 pending"], &["web 0/2", "1 running"], &["web 1/2", "1 running"]];
        assert_eq!(drawn(false, frames), "web 0/2\n1 pending\n1 running\nweb 1/2\n");
    }

    #[test]
    fn on_a_terminal_lines_are_redrawn() {
        assert_eq!(drawn(true, &[&["a", "b"], &["a", "b"], &["c"]]), "a\nb\n\x1b[2A\r\x1b[Jc\n");
    }

    #[test]
    fn a_line_never_wraps() {
        assert_eq!(drawn(true, &[&[&"x".repeat(100)]]).trim_end().len(), 39);
    }
}
