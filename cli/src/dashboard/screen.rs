//! The terminal. Only lines that have changed are written, so a quiet cluster sends nothing over a slow connection.

use super::draw::{Line, Style};
use crate::task::exec::Raw;
use crate::view_model::DisplayStatus;
use std::fmt::Write as _;
use std::io::{self, Write};

/// Holds the terminal in raw mode on the alternate screen until dropped.
pub(super) struct Screen {
    shown: Vec<Line>,
    colors: bool,
    _raw: Raw,
}

impl Screen {
    /// Takes over the terminal. Returns `None` if there is no terminal.
    pub(super) fn enter(colors: bool) -> Option<Self> {
        let raw = Raw::enter()?;
        // Switch to the alternate screen, so that the previous content is restored on exit, and hide the cursor.
        print("\x1b[?1049h\x1b[?25l");
        Some(Self { shown: Vec::new(), colors, _raw: raw })
    }

    /// Forgets the displayed lines after the terminal was resized.
    pub(super) fn clear(&mut self) {
        self.shown.clear();
        print("\x1b[2J");
    }

    pub(super) fn show(&mut self, lines: Vec<Line>, out: &mut dyn Write) -> io::Result<()> {
        let text = changes(&self.shown, &lines, self.colors);
        self.shown = lines;
        if text.is_empty() {
            return Ok(());
        }
        out.write_all(text.as_bytes())?;
        out.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        print("\x1b[?25h\x1b[?1049l");
    }
}

/// Writes to the terminal. If it is gone, there is nothing to restore.
fn print(text: &str) {
    let mut out = io::stdout();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// The output that updates a terminal from the lines `before` to the lines `after`.
fn changes(before: &[Line], after: &[Line], colors: bool) -> String {
    let mut text = String::new();
    for (index, line) in after.iter().enumerate().filter(|(index, line)| before.get(*index) != Some(*line)) {
        // Writing to a string cannot fail.
        let _ = write!(text, "\x1b[{};1H{}{}\x1b[0m\x1b[K", index + 1, style(line.style, colors), line.text);
    }
    text
}

fn style(style: Style, colors: bool) -> &'static str {
    match style {
        Style::Bold => "\x1b[1m",
        Style::Selected => "\x1b[7m",
        Style::DisplayStatus(DisplayStatus::Bad) if colors => "\x1b[31m",
        Style::DisplayStatus(DisplayStatus::Waiting) if colors => "\x1b[33m",
        Style::DisplayStatus(DisplayStatus::Busy) if colors => "\x1b[36m",
        Style::DisplayStatus(_) | Style::Plain => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_lines_are_written() {
        let line = |text: &str, style| Line { text: text.into(), style };
        let before = [line("a", Style::Plain), line("b", Style::Selected)];
        let after = [line("a", Style::Plain), line("b", Style::DisplayStatus(DisplayStatus::Bad))];
        assert_eq!(changes(&before, &before, true), "");
        assert_eq!(changes(&before, &after, true), "\x1b[2;1H\x1b[31mb\x1b[0m\x1b[K");
        assert_eq!(changes(&before, &after, false), "\x1b[2;1Hb\x1b[0m\x1b[K");
        assert_eq!(changes(&[], &after, false).matches("\x1b[K").count(), 2);
    }
}
