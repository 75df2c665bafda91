//! A text view that replaces the list: an explanation, task logs, or help.

use super::keys::navigate;
use crate::output::terminal::escape;
use ratatui::crossterm::event::KeyCode;
use std::collections::VecDeque;
use unicode_width::UnicodeWidthChar as _;

/// The maximum number of lines retained.
const LINES_MAX: usize = 5_000;

#[derive(Debug)]
pub(super) struct TextView {
    title: String,
    /// Only lines with this text are shown.
    pub(super) filter: String,
    lines: VecDeque<String>,
    /// The number of lines scrolled off the top of the screen.
    top: usize,
    /// Whether the view follows the end of the text as it grows.
    follows: bool,
}

impl TextView {
    /// Creates a view of a complete text.
    pub(super) fn with_content(title: &str, text: &str) -> Self {
        let lines = text.lines().map(sanitize_line).collect();
        Self { title: title.to_owned(), filter: String::new(), lines, top: 0, follows: false }
    }

    /// Creates a view whose text arrives later and is shown from the top.
    pub(super) fn waiting(title: String) -> Self {
        Self::with_content(&title, "")
    }

    /// Creates a view that follows the end of a growing text.
    pub(super) fn following(title: String) -> Self {
        Self { follows: true, ..Self::waiting(title) }
    }

    /// The title, with the active filter.
    pub(super) fn heading(&self) -> String {
        match self.filter.as_str() {
            "" => self.title.clone(),
            filter => format!("{}, only lines with “{filter}”", self.title),
        }
    }

    /// The lines that match the filter.
    fn matching_lines(&self) -> impl DoubleEndedIterator<Item = &String> {
        let filter = self.filter.to_lowercase();
        self.lines.iter().filter(move |line| filter.is_empty() || line.to_lowercase().contains(&filter))
    }

    /// Adds lines at the end. The oldest are dropped if there are too many.
    pub(super) fn add(&mut self, lines: impl IntoIterator<Item = String>) {
        self.lines.extend(lines.into_iter().map(|line| sanitize_line(&line)));
        let excess = self.lines.len().saturating_sub(LINES_MAX);
        self.lines.drain(..excess);
        self.top = self.top.saturating_sub(excess);
    }

    /// The scroll offset of the last page. Long lines wrap onto several rows.
    fn max_scroll_offset(&self, (width, height): (usize, usize)) -> usize {
        let mut available = height;
        let last = self.matching_lines().rev().take_while(|line| {
            let rows = wrap_line(line, width).len();
            let fits = rows <= available;
            available = available.saturating_sub(rows);
            fits
        });
        let last = last.count().max(1);
        self.matching_lines().count().saturating_sub(last)
    }

    /// Handles a key, given the screen's width and height.
    pub(super) fn handle_key(&mut self, key: KeyCode, size: (usize, usize)) {
        let end = self.max_scroll_offset(size);
        let top = if self.follows { end } else { self.top };
        let Some(top) = navigate(key, top, end, size.1) else { return };
        self.top = top;
        // Scrolling to the end resumes following.
        self.follows = self.top == end && !matches!(key, KeyCode::Up | KeyCode::PageUp | KeyCode::Home);
    }

    /// The visible rows for a screen of this size. Long lines wrap onto several rows.
    pub(super) fn rows(&self, width: usize, height: usize) -> Vec<String> {
        if self.follows {
            let mut last: Vec<&String> = self.matching_lines().rev().take(height).collect();
            last.reverse();
            let mut rows: Vec<String> = last.into_iter().flat_map(|line| wrap_line(line, width)).collect();
            rows.drain(..rows.len().saturating_sub(height));
            return rows;
        }
        let top = self.top.min(self.max_scroll_offset((width, height)));
        self.matching_lines()
            .skip(top)
            .take(height)
            .flat_map(|line| wrap_line(line, width))
            .take(height)
            .collect()
    }
}

/// Wraps a line at `width` columns.
fn wrap_line(line: &str, width: usize) -> Vec<String> {
    let mut rows = Vec::new();
    let mut row = String::new();
    let mut used = 0;
    for next in line.chars() {
        let columns = next.width().unwrap_or(0);
        if used + columns > width && used > 0 {
            rows.push(std::mem::take(&mut row));
            used = 0;
        }
        row.push(next);
        used += columns;
    }
    rows.push(row);
    rows
}

/// Strips the colors and other terminal controls that logs often contain, and escapes whatever else is unsafe.
fn sanitize_line(line: &str) -> String {
    let mut text = String::new();
    let mut chars = line.chars();
    while let Some(next) = chars.next() {
        match next {
            // CSI (`[`) has parameters and one final letter; OSC (`]`) has a string that ends with BEL or `ESC \`.
            '\x1b' => match chars.next() {
                Some('[') => {
                    chars.find(|next| ('@'..='~').contains(next));
                }
                // The match guard consumed the OSC string through `ESC`; skip the `\` that follows.
                Some(']') if chars.find(|next| next.is_control()) == Some('\x1b') => {
                    chars.next();
                }
                _ => {}
            },
            '\t' => text.push_str("    "),
            next if next.is_control() => {}
            next => text.push(next),
        }
    }
    escape(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(count: usize) -> Vec<String> {
        (0..count).map(|number| number.to_string()).collect()
    }

    #[test]
    fn output_cannot_control_the_terminal() {
        assert_eq!(sanitize_line("\x1b[1;31mred\x1b[0m \x1b]0;title\x07end\r\x08\tx"), "red end    x");
        assert_eq!(sanitize_line("\x1b[2J\x1b"), "");
        assert_eq!(sanitize_line("a\u{202e}b"), "a\\u202eb");
    }

    #[test]
    fn scrolling_up_stops_following() {
        let mut text = TextView::following("Logs".into());
        text.add(numbered(10));
        assert_eq!(text.rows(80, 3), ["7", "8", "9"]);
        text.handle_key(KeyCode::Up, (80, 3));
        text.add(["new".to_owned()]);
        assert_eq!(text.rows(80, 3), ["6", "7", "8"]);
        text.handle_key(KeyCode::End, (80, 3));
        text.add(["newer".to_owned()]);
        assert_eq!(text.rows(80, 3), ["9", "new", "newer"]);
    }

    #[test]
    fn long_lines_take_several_rows() {
        let text = TextView::with_content("Why", "abcdef\n\ngh");
        assert_eq!(text.rows(4, 3), ["abcd", "ef", ""]);
        assert_eq!(text.rows(4, 9), ["abcd", "ef", "", "gh"]);
        assert_eq!(wrap_line("a日本語", 4), ["a日", "本語"]);
    }

    #[test]
    fn the_end_of_long_lines_can_be_reached() {
        let mut text = TextView::with_content("Why", "abcdefgh\nijklmnop\nqr");
        text.handle_key(KeyCode::End, (4, 3));
        assert_eq!(text.rows(4, 3), ["ijkl", "mnop", "qr"]);
    }

    #[test]
    fn a_filter_shows_some_lines_and_also_later_ones() {
        let mut text = TextView::following("Logs".into());
        text.add(numbered(20));
        text.filter = "1".into();
        assert_eq!(text.rows(80, 3), ["17", "18", "19"]);
        text.add(["20".to_owned(), "21".to_owned()]);
        assert_eq!(text.rows(80, 3), ["18", "19", "21"]);
        text.handle_key(KeyCode::Home, (80, 3));
        assert_eq!(text.rows(80, 3), ["1", "10", "11"]);
        assert_eq!(text.heading(), "Logs, only lines with “1”");
    }

    #[test]
    fn only_the_last_lines_are_kept() {
        let mut text = TextView::waiting("Logs".into());
        text.add(numbered(LINES_MAX + 2));
        assert_eq!(text.rows(80, 1), ["2"]);
    }
}
