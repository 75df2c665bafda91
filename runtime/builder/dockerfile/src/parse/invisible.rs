//! Finds the characters that make an instruction fail although it looks correct in an editor.

use super::decode;
use crate::Lines;

/// Describes an invisible character in the `lines` that an error refers to, and how to remove it.
pub fn describe_invisible_character(dockerfile: &[u8], lines: Lines) -> Option<String> {
    let text = decode(dockerfile).ok()?;
    let content = text.trim_end();
    if content.contains('\r') && !content.contains('\n') {
        return Some(
            "the Dockerfile has CR line endings, which make it one line; save it with LF".to_owned(),
        );
    }

    let numbered = (1..=lines.last).zip(text.split('\n'));
    let code =
        numbered.filter(|(number, line)| *number >= lines.first && !line.trim_start().starts_with('#'));
    for (number, line) in code {
        if line.contains(['\u{a0}', '\u{2007}', '\u{202f}']) {
            return Some(format!("line {number} has a non-breaking space; replace it with a plain one"));
        }
        if line.contains(['\u{200b}', '\u{feff}']) {
            return Some(format!("line {number} has a zero-width space or a byte order mark; remove it"));
        }
        if line.ends_with('\r') && number < lines.last && line.contains("<<") {
            return Some("the heredoc keeps its CRLF line endings; save the Dockerfile with LF".to_owned());
        }
    }
    None
}
