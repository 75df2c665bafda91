//! Log search patterns, and a filter that reassembles fragmented lines to match them.

use memchr::memchr;
use regex_automata::Input;
use regex_automata::meta::Regex;
use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, ClassUnicode, ClassUnicodeRange, Hir, HirKind};
use std::borrow::Cow;

/// The first byte of an ANSI escape sequence.
pub(super) const ESCAPE: u8 = 0x1b;
const PATTERN_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// The maximum nesting depth of a pattern. It bounds recursion in the regex compiler and in [`relax`].
const NESTING_MAX: u32 = 32;
/// The maximum length of a reassembled line. A longer line is searched as several lines.
pub(super) const LINE_BYTES_MAX: usize = 1 << 20;

/// A regular expression for the text of log lines. Matching takes time linear in the text.
#[derive(Clone, Debug)]
pub struct LogPattern {
    exact: Regex,
    /// A looser regex for scanning raw log blocks. It matches in every record whose text `exact` matches, and never
    /// across records.
    prefilter: Regex,
}

/// Why a pattern was rejected.
#[derive(Debug, thiserror::Error)]
#[error("invalid pattern: {0}")]
pub struct InvalidPattern(String);

impl LogPattern {
    /// Compiles a pattern. The empty pattern matches every line.
    pub fn new(text: &str, ignore_case: bool, is_fixed_string: bool) -> Result<Self, InvalidPattern> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(InvalidPattern(format!("it is longer than {PATTERN_BYTES_MAX} bytes")));
        }
        if text.contains('\n') {
            return Err(InvalidPattern("it contains a newline; separate alternatives with `|`".into()));
        }
        let text = if is_fixed_string { regex_syntax::escape(text) } else { text.to_owned() };
        let mut parser = regex_syntax::ParserBuilder::new();
        parser.utf8(false).case_insensitive(ignore_case).nest_limit(NESTING_MAX);
        let hir = parser.build().parse(&text).map_err(|error| {
            InvalidPattern(match error {
                regex_syntax::Error::Parse(error) => error.kind().to_string(),
                regex_syntax::Error::Translate(error) => error.kind().to_string(),
                other => other.to_string(),
            })
        })?;
        let compile = |hir: &Hir| {
            let config = Regex::config().utf8_empty(false).nfa_size_limit(Some(COMPILED_BYTES_MAX));
            let compiled = Regex::builder().configure(config).build_from_hir(hir);
            compiled.map_err(|_| InvalidPattern("it is too complex; use smaller repetition counts".into()))
        };
        Ok(Self { exact: compile(&hir)?, prefilter: compile(&relax(&hir))? })
    }

    /// Finds the first log record that may match, and returns an offset within it (possibly its trailing newline).
    /// `records` must not contain ANSI escape sequences.
    pub(super) fn find_candidate(&self, records: &[u8]) -> Option<usize> {
        self.prefilter.search_half(&Input::new(records)).map(|found| found.offset())
    }

    pub(super) fn is_match(&self, line: &[u8]) -> bool {
        let line = strip_escapes(line);
        // Strip a trailing CR, because a container with a terminal ends its lines with CRLF.
        self.exact.is_match(line.strip_suffix(b"\r").unwrap_or(&line))
    }
}

/// Removes colors and other escape sequences (ECMA-48), which a reader does not see.
fn strip_escapes(mut rest: &[u8]) -> Cow<'_, [u8]> {
    let mut text = Vec::new();
    while let Some(at) = memchr(ESCAPE, rest) {
        text.reserve(rest.len());
        text.extend_from_slice(&rest[..at]);
        rest = skip_sequence(&rest[at + 1..]);
    }
    if text.is_empty() {
        return Cow::Borrowed(rest);
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}

/// Skips the part of a sequence that follows [`ESCAPE`].
fn skip_sequence(bytes: &[u8]) -> &[u8] {
    let (rest, parameters, terminators) = match bytes {
        // A control sequence (CSI), such as a color code.
        [b'[', rest @ ..] => (rest, b' '..=b'?', b'@'..=b'~'),
        // An operating system command (OSC), such as a hyperlink. It ends with BEL or another escape sequence.
        [b']', rest @ ..] => (rest, b' '..=u8::MAX, 0x07..=0x07),
        _ => (bytes, b' '..=b'/', b'0'..=b'~'),
    };
    match &rest[rest.iter().take_while(|byte| parameters.contains(*byte)).count()..] {
        [last, rest @ ..] if terminators.contains(last) => rest,
        rest => rest,
    }
}

/// Loosens a pattern into a prefilter for raw log records. Assertions such as `^` are dropped because each record
/// starts with a header, and newlines never match because they separate records.
fn relax(hir: &Hir) -> Hir {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => Hir::empty(),
        HirKind::Literal(literal) if literal.0.contains(&b'\n') => Hir::fail(),
        HirKind::Literal(_) => hir.clone(),
        HirKind::Class(class) => {
            let mut class = class.clone();
            match &mut class {
                Class::Unicode(set) => {
                    set.difference(&ClassUnicode::new([ClassUnicodeRange::new('\n', '\n')]))
                }
                Class::Bytes(set) => set.difference(&ClassBytes::new([ClassBytesRange::new(b'\n', b'\n')])),
            }
            Hir::class(class)
        }
        HirKind::Repetition(repetition) => Hir::repetition(repetition.with(relax(&repetition.sub))),
        HirKind::Capture(capture) => relax(&capture.sub),
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(relax).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(relax).collect()),
    }
}

/// Reassembles one container's log lines and keeps those that match. `T` is the timestamp type; a line gets the
/// timestamp of its first fragment.
pub struct LineFilter<T> {
    pub(super) pattern: LogPattern,
    /// The unfinished lines of standard output and standard error.
    unfinished: [Option<MatchedLine<T>>; 2],
}

/// A matching log line, reassembled from its fragments.
pub struct MatchedLine<T> {
    /// When the line was written.
    pub at: T,
    /// Whether the line was written to standard error.
    pub is_stderr: bool,
    /// The text without the newline.
    pub text: Vec<u8>,
}

impl<T> LineFilter<T> {
    /// Creates a filter with no buffered fragments.
    pub fn new(pattern: LogPattern) -> Self {
        Self { pattern, unfinished: [None, None] }
    }

    /// Adds a line or a fragment. Returns the line that it completes, if that matches.
    pub fn push(
        &mut self,
        at: impl Into<T>,
        is_stderr: bool,
        text: &[u8],
        is_partial: bool,
    ) -> Option<MatchedLine<T>> {
        let slot = &mut self.unfinished[usize::from(is_stderr)];
        if slot.is_none() && !is_partial {
            return self.pattern.is_match(text).then(|| MatchedLine {
                at: at.into(),
                is_stderr,
                text: text.to_vec(),
            });
        }
        let line = slot.get_or_insert_with(|| MatchedLine { at: at.into(), is_stderr, text: Vec::new() });
        line.text.extend_from_slice(text);
        let complete = slot.take_if(|line| !is_partial || line.text.len() >= LINE_BYTES_MAX);
        complete.filter(|line| self.pattern.is_match(&line.text))
    }

    /// Flushes the buffered incomplete lines, and returns those that match.
    pub fn finish(&mut self) -> Vec<MatchedLine<T>> {
        let lines = self.unfinished.iter_mut().filter_map(Option::take);
        lines.filter(|line| self.pattern.is_match(&line.text)).collect()
    }

    pub(super) fn has_unfinished_line(&self) -> bool {
        self.unfinished.iter().any(Option::is_some)
    }
}
