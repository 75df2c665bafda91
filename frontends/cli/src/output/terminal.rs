//! The writer through which all output reaches the terminal. Specs, labels and containers supply much of what commands
//! print, and an escape sequence in it could rewrite the screen.

pub use rswarm_formats::terminal::escape;
use rswarm_formats::terminal::push_escaped;
use std::io::{self, Write};

/// The colors in the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "they are colors")]
pub enum Color {
    Red,
    Green,
    Yellow,
}

/// Maps the placeholders for each color and for reset (Unicode noncharacters) to their ANSI escape sequences.
const COLOR_MARKERS: [(char, &str); 4] =
    [('\u{fdd0}', "\x1b[31m"), ('\u{fdd1}', "\x1b[32m"), ('\u{fdd2}', "\x1b[33m"), ('\u{fdd3}', "\x1b[0m")];

impl Color {
    /// Wraps `text` in color markers, which an [`Output`] with colors enabled turns into ANSI escape sequences.
    pub fn paint(self, text: &str) -> String {
        format!("{}{text}{}", COLOR_MARKERS[self as usize].0, COLOR_MARKERS[3].0)
    }
}

/// A writer that shows control characters as `\u001b`, which also keeps JSON valid.
#[derive(Debug)]
pub struct Output<W = Box<dyn Write>> {
    inner: W,
    use_colors: bool,
    is_verbatim: bool,
}

impl<W: Write> Output<W> {
    /// Creates a writer that escapes control characters. With `colors`, the markers from [`Color::paint`] become ANSI
    /// colors.
    pub fn new(inner: W, colors: bool) -> Self {
        Self { inner, use_colors: colors, is_verbatim: false }
    }

    /// Creates a writer that does not escape anything, for output that a script reads.
    pub fn new_verbatim(inner: W) -> Self {
        Self { inner, use_colors: false, is_verbatim: true }
    }

    /// The underlying writer, for archives, the streams of containers, and our own escape sequences.
    pub fn raw_writer(&mut self) -> &mut W {
        &mut self.inner
    }
}

fn escape_with(text: &str, colors: bool) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match COLOR_MARKERS.iter().find(|(mark, _)| *mark == c).filter(|_| colors) {
            Some((_, sequence)) => safe.push_str(sequence),
            None => push_escaped(&mut safe, c),
        }
    }
    safe
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_verbatim {
            return self.inner.write(bytes);
        }
        let safe = escape_with(&String::from_utf8_lossy(bytes), self.use_colors);
        self.inner.write_all(safe.as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_colors_reach_the_terminal() {
        let mut out = Output::new(Vec::new(), true);
        let text = "a\x1b[2J\r\u{9b}\u{202e}\té\n";
        write!(out, "{}", Color::Red.paint(text)).expect("a vector takes everything");
        assert_eq!(out.raw_writer(), "\x1b[31ma\\u001b[2J\\u000d\\u009b\\u202e\té\n\x1b[0m".as_bytes());
    }
}
