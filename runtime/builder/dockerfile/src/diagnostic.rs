//! Collects errors and warnings, quotes untrusted text for them, and suggests corrections.

use crate::limits::DIAGNOSTICS_MAX;
use crate::{Diagnostic, Lines};

/// A bounded list of distinct diagnostics.
#[derive(Default)]
pub struct Diagnostics(Vec<Diagnostic>);

impl Diagnostics {
    pub fn push(&mut self, lines: Lines, message: impl Into<String>) {
        let diagnostic = Diagnostic { lines, message: message.into() };
        if !self.is_full() && !self.0.contains(&diagnostic) {
            self.0.push(diagnostic);
        }
    }

    /// Records the error, if there is one.
    pub fn record<T>(&mut self, lines: Lines, result: Result<T, String>) -> Option<T> {
        result.map_err(|message| self.push(lines, message)).ok()
    }

    pub fn is_full(&self) -> bool {
        self.0.len() >= DIAGNOSTICS_MAX
    }

    /// Removes the diagnostics, and returns them in the order of the file.
    pub fn take(&mut self) -> Vec<Diagnostic> {
        self.0.sort_by_key(|diagnostic| diagnostic.lines.first);
        std::mem::take(&mut self.0)
    }

    /// Fails if anything was recorded.
    pub fn fail_if_any(&mut self) -> Result<(), Vec<Diagnostic>> {
        if self.0.is_empty() { Ok(()) } else { Err(self.take()) }
    }
}

impl Lines {
    pub(crate) fn single(line: u32) -> Self {
        Self { first: line, last: line }
    }
}

/// Shortens text to one line without control characters.
pub fn summarize(text: &str) -> String {
    let mut chars = text.split_whitespace().flat_map(|word| [' '].into_iter().chain(word.chars())).skip(1);
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut line: String =
        chars.by_ref().take(120).map(|c| if is_control(c) { '\u{fffd}' } else { c }).collect();
    line.extend(chars.next().map(|_| '…'));
    line
}

pub fn quote(text: &str) -> String {
    format!("`{}`", summarize(text))
}

/// The message for a word that is not one of `candidates`.
pub fn unknown_value_message(kind: &str, word: &str, candidates: &[&str]) -> String {
    let fix = match closest_match(word, candidates) {
        Some(other) => format!("did you mean {}?", quote(other)),
        None if candidates.is_empty() => "remove it".to_owned(),
        None => format!("use one of: {}", summarize(&candidates.join(", "))),
    };
    format!("unknown {kind} {}; {fix}", quote(word))
}

/// The candidate that `word` is probably a misspelling of.
pub fn closest_match<'a>(word: &str, candidates: &[&'a str]) -> Option<&'a str> {
    let distance_max = if word.trim_start_matches('-').len() > 4 { 2 } else { 1 };
    candidates
        .iter()
        .filter(|other| word.len() <= 40 && other.len().abs_diff(word.len()) <= distance_max)
        .map(|other| (edit_distance(word, other), *other))
        .filter(|(distance, _)| *distance <= distance_max)
        .min()
        .map(|(_, other)| other)
}

/// The optimal string alignment distance, ignoring case.
fn edit_distance(a: &str, b: &str) -> usize {
    let [a, b] = [a, b].map(|text| text.to_ascii_lowercase().into_bytes());
    let mut table: Vec<Vec<usize>> = (0..=a.len()).map(|i| (i..=i + b.len()).collect()).collect();
    for i in 0..a.len() {
        for j in 0..b.len() {
            let mut best =
                (table[i][j] + usize::from(a[i] != b[j])).min(table[i][j + 1].min(table[i + 1][j]) + 1);
            if i > 0 && j > 0 && a[i] == b[j - 1] && a[i - 1] == b[j] {
                best = best.min(table[i - 1][j - 1] + 1);
            }
            table[i + 1][j + 1] = best;
        }
    }
    table[a.len()][b.len()]
}
