//! A line diff of two versions of a config, for plans.

use rswarm_proto::v1::dry_run_result::Action;
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};
use std::time::{Duration, Instant};

const CONTEXT_LINES: usize = 3;
const LINES_MAX: usize = 1000;
/// Time limit for computing a diff. Once it expires, the remaining changes are shown as replaced blocks.
const TIME_LIMIT: Duration = Duration::from_millis(500);

/// The changed lines with their context, in hunks. Lines that are not changes have [`Action::Unspecified`].
pub fn diff_config(name: &str, before: &[u8], after: &[u8]) -> Vec<(Action, String)> {
    let note = |text: String| (Action::Unspecified, text);
    if before == after {
        return Vec::new();
    }
    let (Ok(old), Ok(new)) = (str::from_utf8(before), str::from_utf8(after)) else {
        return vec![note(format!("@@ {name}: binary data, {} → {} bytes @@", before.len(), after.len()))];
    };
    let old = Vec::from_iter(old.lines());
    let new = Vec::from_iter(new.lines());
    let edits = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + TIME_LIMIT));
    let mut lines = Vec::new();
    for hunk in group_diff_ops(edits, CONTEXT_LINES) {
        let start = hunk.iter().map(|edit| edit.new_range().start).min().unwrap_or(0);
        lines.push(note(format!("@@ {name}, line {} @@", start + 1)));
        let changes = hunk.iter().flat_map(|edit| edit.iter_changes(&old, &new));
        lines.extend(changes.map(|change| format_line(change.tag(), change.value())));
    }
    if lines.is_empty() {
        lines.push(note(format!("@@ {name}: only line endings change @@")));
    } else if lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX).len();
        lines.push(note(format!("@@ {name}: {omitted} more not shown @@")));
    }
    lines
}

fn format_line(tag: ChangeTag, text: &str) -> (Action, String) {
    let (action, prefix) = match tag {
        ChangeTag::Insert => (Action::Add, "+ "),
        ChangeTag::Delete => (Action::Remove, "- "),
        ChangeTag::Equal => (Action::Unspecified, "  "),
    };
    let mut line = String::from(prefix);
    for c in text.chars() {
        if c.is_control() && c != '\t' { line.extend(c.escape_default()) } else { line.push(c) }
    }
    (action, line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_has_the_changed_lines_and_their_context() {
        for (before, after, expected) in [
            ("a", "a", ""),
            ("a|", "a", "@@ c: only line endings change @@"),
            ("", "\x1b", "@@ c, line 1 @@|+ \\u{1b}"),
            ("a|a", "a", "@@ c, line 1 @@|  a|- a"),
            (
                "a|1|2|3|4|5|6|7",
                "b|1|2|3|4|5|6|7|z",
                "@@ c, line 1 @@|- a|+ b|  1|  2|  3|@@ c, line 6 @@|  5|  6|  7|+ z",
            ),
        ] {
            let [before, after] = [before, after].map(|it| it.replace('|', "\n").into_bytes());
            let lines = diff_config("c", &before, &after).into_iter().map(|(_, text)| text);
            assert_eq!(Vec::from_iter(lines).join("|"), expected);
        }
    }

    #[test]
    fn large_and_binary_changes_are_summarized() {
        let lines = diff_config("c", &b"a\n".repeat(5000), &b"b\n".repeat(5000));
        assert_eq!(lines[LINES_MAX].1, "@@ c: 9001 more not shown @@");
        assert_eq!(diff_config("c", b"ab", b"\xff")[0].1, "@@ c: binary data, 2 → 1 bytes @@");
    }
}
