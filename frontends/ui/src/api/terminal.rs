//! A terminal emulator for shells. The browser receives styled text, and never an escape sequence.

use serde_json::{Map, Value, json};
use vt100::{Color, Parser, Screen};

const SCROLLBACK_ROWS: usize = 500;
/// The maximum length of an OSC escape sequence, such as a window title, which the emulator buffers until it is
/// terminated.
const OSC_BYTES_MAX: usize = 1024;
/// The maximum number of digits in a CSI parameter, because the emulator uses some parameters as repeat counts.
const PARAMETER_DIGITS_MAX: usize = 3;

pub(super) struct Terminal {
    parser: Parser,
    sequence: EscapeState,
    /// The rows as last sent to the browser, so that only changed rows are sent again.
    sent: Vec<Value>,
}

/// The parser state within an escape sequence, tracked to truncate sequences that would be expensive to emulate.
#[derive(Clone, Copy)]
enum EscapeState {
    None,
    Escape,
    Csi { digits: usize },
    Osc { bytes: usize },
}

/// Clamps a terminal size to the supported range.
pub(super) fn clamp_size(rows: u16, columns: u16) -> (u16, u16) {
    (rows.clamp(2, 200), columns.clamp(10, 400))
}

impl Terminal {
    pub(super) fn new((rows, columns): (u16, u16)) -> Self {
        Self {
            parser: Parser::new(rows, columns, SCROLLBACK_ROWS),
            sequence: EscapeState::None,
            sent: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        let bytes = Vec::from_iter(bytes.iter().copied().filter(|byte| self.sequence.accepts(*byte)));
        self.parser.process(&bytes);
    }

    pub(super) fn resize(&mut self, (rows, columns): (u16, u16)) {
        self.scroll(0);
        let screen = self.parser.screen();
        if rows >= screen.size().0 && columns >= screen.size().1 {
            self.parser.screen_mut().set_size(rows, columns);
        } else {
            // Replay the text into a new emulator: shrinking in place drops the last rows, and can split a wide
            // character, which makes the emulator panic.
            let (row, column) = screen.cursor_position();
            let mut smaller = Parser::new(rows, columns, SCROLLBACK_ROWS);
            smaller.process(if screen.alternate_screen() { b"\x1b[?1049h" } else { b"" });
            let text =
                Vec::from_iter(screen.rows(0, screen.size().1).take(usize::from(row) + 1)).join("\r\n");
            smaller.process(format!("{text}\x1b[{}G", column % columns + 1).as_bytes());
            smaller.process(&screen.input_mode_formatted());
            self.parser = smaller;
        }
        self.sent.clear();
    }

    pub(super) fn scroll(&mut self, rows: usize) {
        self.parser.screen_mut().set_scrollback(rows);
    }

    /// Builds the next screen update for the browser, with the rows that have changed since the previous update.
    pub(super) fn frame(&mut self) -> Value {
        let screen = self.parser.screen();
        let (rows, columns) = screen.size();
        let mut lines = Map::new();
        self.sent.resize(rows.into(), Value::Null);
        for (row, sent) in (0..).zip(&mut self.sent) {
            let spans = render_row(screen, row);
            if spans != *sent {
                lines.insert(row.to_string(), spans.clone());
                *sent = spans;
            }
        }
        json!({
            "rows": rows,
            "cols": columns,
            "lines": lines,
            "cursor": (!screen.hide_cursor() && screen.scrollback() == 0).then(|| screen.cursor_position()),
            "scroll": screen.scrollback(),
            "app_cursor": screen.application_cursor(),
            "bracketed_paste": screen.bracketed_paste(),
        })
    }
}

impl EscapeState {
    fn accepts(&mut self, byte: u8) -> bool {
        *self = match (*self, byte) {
            (_, 0x1b) => Self::Escape,
            (_, 0x18 | 0x1a) | (Self::Osc { .. }, 0x07) => Self::None,
            (Self::Osc { bytes: OSC_BYTES_MAX }, _)
            | (Self::Csi { digits: PARAMETER_DIGITS_MAX }, b'0'..=b'9') => return false,
            (Self::Osc { bytes }, _) => Self::Osc { bytes: bytes + 1 },
            (Self::Escape, b'[') | (Self::Csi { .. }, b';' | b':') => Self::Csi { digits: 0 },
            (Self::Escape, b']') => Self::Osc { bytes: 0 },
            (Self::Csi { digits }, b'0'..=b'9') => Self::Csi { digits: digits + 1 },
            // Any other printable byte stops the tracking. That includes `?`, whose parameters are modes rather than
            // repeat counts and need no limit.
            (_, 0x20..=0x7e) => Self::None,
            (same, _) => same,
        };
        true
    }
}

fn render_row(screen: &Screen, row: u16) -> Value {
    let cells = (0..screen.size().1).filter_map(|column| screen.cell(row, column));
    let cells = Vec::from_iter(cells.filter(|cell| !cell.is_wide_continuation()));
    let style = |it: &vt100::Cell| {
        ([it.fgcolor(), it.bgcolor()], [it.bold(), it.italic(), it.underline(), it.inverse()])
    };
    let spans = cells.chunk_by(|a, b| style(a) == style(b)).map(|cells| {
        let text =
            String::from_iter(cells.iter().map(|it| if it.has_contents() { it.contents() } else { " " }));
        let mut span = json!({ "text": text });
        let (colors, flags) = style(cells[0]);
        for (key, color) in ["fg", "bg"].into_iter().zip(colors) {
            match color {
                Color::Default => {}
                Color::Idx(index) => span[key] = index.into(),
                Color::Rgb(red, green, blue) => span[key] = format!("#{red:02x}{green:02x}{blue:02x}").into(),
            }
        }
        for (key, _) in ["bold", "italic", "underline", "inverse"].into_iter().zip(flags).filter(|it| it.1) {
            span[key] = true.into();
        }
        span
    });
    spans.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_the_changed_rows_as_styled_text() {
        let mut terminal = Terminal::new((2, 10));
        terminal.frame();
        terminal.write(b"\x1b]0;title\x07\x1b[?2004h\r\n\x1b[1;31m<b>");
        let frame = terminal.frame();
        assert_eq!(
            frame["lines"],
            json!({ "1": [{ "text": "<b>", "fg": 1, "bold": true }, { "text": "       " }] })
        );
        assert_eq!((&frame["cursor"], &frame["bracketed_paste"]), (&json!([1, 3]), &json!(true)));
    }

    #[test]
    fn no_output_or_size_breaks_the_emulator() {
        let parts = "界|界界界界界|a|\u{301}|\r\n|\t|\x08|\x1b7|\x1b8|\x1bM|\x1b[?1049h|\x1b[?1049l|\x1b[?6h|\x1b[2;3r|\x1b[65535@|\x1b[@|\
            \x1b[P|\x1b[3X|\x1b[L|\x1b[9M|\x1b[S|\x1b[T|\x1b[K|\x1b[1J|\x1b[99;99H|\x1b[H|\x1b[D";
        let parts = Vec::from_iter(parts.split('|'));
        let mut terminal = Terminal::new((4, 10));
        let mut seed = 1_u32;
        for _ in 0..20_000 {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let random = (seed >> 16) as u16;
            match parts.get(usize::from(random) % (parts.len() + 1)) {
                Some(part) => terminal.write(part.as_bytes()),
                None => {
                    terminal.resize(clamp_size(random % 5, random % 13));
                    terminal.scroll(random.into());
                    assert_eq!(terminal.frame()["cols"], (random % 13).max(10));
                }
            }
        }
    }
}
