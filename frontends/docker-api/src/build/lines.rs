//! Turns a step's output into whole lines of plain text, which cannot control the client's terminal.

use rswarm_formats::terminal::push_escaped;

/// A buffered partial line is emitted once it exceeds this size.
const LINE_BYTES_MAX: usize = 16 << 10;

/// Buffers a build step's output until a line is complete.
#[derive(Default)]
pub(super) struct LineBuffer(Vec<u8>);

impl LineBuffer {
    /// Appends `data`, and returns any lines that are now complete.
    pub(super) fn push(&mut self, data: &[u8]) -> String {
        let mut text = String::new();
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            self.0.extend_from_slice(part);
            if part.ends_with(b"\n") || self.0.len() > LINE_BYTES_MAX {
                text += &self.flush();
            }
        }
        text
    }

    /// Returns the buffered output as a line, if there is any.
    pub(super) fn flush(&mut self) -> String {
        let line = std::mem::take(&mut self.0);
        if line.is_empty() { String::new() } else { plain_line(&String::from_utf8_lossy(&line)) + "\n" }
    }
}

/// Removes colors and other CSI sequences, and keeps only the last state of a line that redraws itself.
pub(super) fn plain_line(line: &str) -> String {
    let line = line.trim_end_matches(['\r', '\n']).rsplit('\r').next().unwrap_or_default();
    let mut text = String::new();
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\x1b' && chars.next_if_eq(&'[').is_some() {
            chars.find(|c| ('@'..='~').contains(c));
        } else {
            push_escaped(&mut text, c);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_becomes_plain_lines_wherever_it_is_split() {
        let output = "\x1b[31mré\x1b[0m\r\n1%\r99%\n\n\x1b]0;x\x07".as_bytes();
        for at in 0..output.len() {
            let mut buffer = LineBuffer::default();
            let text = buffer.push(&output[..at]) + &buffer.push(&output[at..]) + &buffer.flush();
            assert_eq!(text, "ré\n99%\n\n\\u001b]0;x\\u0007\n");
        }
    }
}
