//! Turns the output of steps into lines that are safe to print.

use rswarm_formats::terminal::push_escaped;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

/// Maximum length of a line of build output. Longer lines are split.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The unfinished line of a stream. A carriage return also ends a line, because progress bars use it.
#[derive(Default)]
pub struct LineBuffer {
    bytes: Vec<u8>,
    ended_by_return: bool,
}

impl LineBuffer {
    /// Returns the lines that `data` completes, sanitized.
    pub fn push(&mut self, data: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for &byte in data {
            let ends_line = match byte {
                b'\r' => !self.bytes.is_empty(),
                b'\n' => !self.ended_by_return,
                // UTF-8 continuation bytes may exceed the limit, so that a character is not split.
                0x80..0xc0 => self.bytes.len() >= LINE_BYTES_MAX + 3,
                _ => self.bytes.len() >= LINE_BYTES_MAX,
            };
            if ends_line {
                lines.push(self.peek().unwrap_or_default());
                self.bytes.clear();
            }
            self.ended_by_return = byte == b'\r' && (ends_line || self.ended_by_return);
            if !matches!(byte, b'\r' | b'\n') {
                self.bytes.push(byte);
            }
        }
        lines
    }

    /// The unfinished line, sanitized, if it is not empty.
    pub fn peek(&self) -> Option<String> {
        (!self.bytes.is_empty()).then(|| sanitize(&String::from_utf8_lossy(&self.bytes)))
    }
}

/// Turns `text` into one printable line: drops colors and cursor movements (CSI sequences), and escapes other control
/// characters.
pub fn sanitize(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\x1b' if chars.next_if_eq(&'[').is_some() => {
                while chars.next_if(|c| matches!(c, ' '..='?')).is_some() {}
                chars.next_if(|c| matches!(c, '@'..='~'));
            }
            '\n' | '\r' => safe.push(' '),
            _ => push_escaped(&mut safe, c),
        }
    }
    safe
}

/// Shortens a sanitized line to at most `width` columns.
pub fn truncate(line: &str, width: usize) -> String {
    let line = line.replace('\t', "    ");
    if line.width() <= width {
        return line;
    }
    let mut used = 0;
    let start = line.chars().take_while(|c| {
        // Count at least one column: a variation selector has no width, but can widen the character before it.
        used += c.width().unwrap_or(0).max(1);
        used < width
    });
    start.chain((width > 0).then_some('…')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_is_split_between_characters() {
        let text = "日".repeat(10_000);
        let mut buffer = LineBuffer::default();
        let lines = buffer.push(format!("{text}\n").as_bytes());
        assert!(lines.len() == 2 && lines.concat() == text);
    }
}
