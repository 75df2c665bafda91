//! A line diff of two versions of a config, for plans.

use rswarm_proto::v1::rehearsal::Action;

const CONTEXT_LINES: usize = 3;
const LINES_MAX: usize = 1000;
/// The maximum size of the table of common subsequences. A larger change is shown as one replaced block.
const CELLS_MAX: usize = 4 << 20;

/// The changed lines with their context, in hunks. Lines that are not changes have [`Action::Unspecified`].
pub fn diff_config(name: &str, before: &[u8], after: &[u8]) -> Vec<(Action, String)> {
    let note = |text: String| (Action::Unspecified, text);
    if before == after {
        return Vec::new();
    }
    let (Ok(old), Ok(new)) = (str::from_utf8(before), str::from_utf8(after)) else {
        return vec![note(format!("@@ {name}: binary data, {} → {} bytes @@", before.len(), after.len()))];
    };
    let edits = edit_script(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    let (mut lines, mut number, mut is_in_hunk) = (Vec::new(), 1, false);
    for (index, &(action, text)) in edits.iter().enumerate() {
        let nearby = &edits[index.saturating_sub(CONTEXT_LINES)..edits.len().min(index + CONTEXT_LINES + 1)];
        let is_shown = nearby.iter().any(|(action, _)| *action != Action::Unspecified);
        if is_shown {
            lines.extend((!is_in_hunk).then(|| note(format!("@@ {name}, line {number} @@"))));
            lines.push((action, format_line(action, text)));
        }
        is_in_hunk = is_shown;
        number += usize::from(action != Action::Remove);
    }
    if lines.is_empty() {
        lines.push(note(format!("@@ {name}: only line endings change @@")));
    } else if lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX).len();
        lines.push(note(format!("@@ {name}: {omitted} more not shown @@")));
    }
    lines
}

fn format_line(action: Action, text: &str) -> String {
    let mut line = String::from(match action {
        Action::Add => "+ ",
        Action::Remove => "- ",
        Action::Change | Action::Unspecified => "  ",
    });
    for c in text.chars() {
        if c.is_control() && c != '\t' { line.extend(c.escape_default()) } else { line.push(c) }
    }
    line
}

/// Keeps a longest common subsequence, and removes or adds the other lines.
fn edit_script<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(Action, &'a str)> {
    let prefix = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let suffix =
        old[prefix..].iter().rev().zip(new[prefix..].iter().rev()).take_while(|(a, b)| a == b).count();
    let (a, b) = (&old[prefix..old.len() - suffix], &new[prefix..new.len() - suffix]);
    let mut edits = Vec::from_iter(old[..prefix].iter().map(|it| (Action::Unspecified, *it)));
    let (mut i, mut j, width) = (0, 0, b.len() + 1);
    if (a.len() + 1).saturating_mul(width) <= CELLS_MAX {
        let mut lengths = vec![0_u16; (a.len() + 1) * width];
        for (i, one) in a.iter().enumerate().rev() {
            for (j, other) in b.iter().enumerate().rev() {
                let at = i * width + j;
                lengths[at] = if one == other {
                    lengths[at + width + 1] + 1
                } else {
                    lengths[at + width].max(lengths[at + 1])
                };
            }
        }
        while i < a.len() && j < b.len() {
            let (action, line) = match i * width + j {
                _ if a[i] == b[j] => (Action::Unspecified, a[i]),
                at if lengths[at + width] >= lengths[at + 1] => (Action::Remove, a[i]),
                _ => (Action::Add, b[j]),
            };
            edits.push((action, line));
            i += usize::from(action != Action::Add);
            j += usize::from(action != Action::Remove);
        }
    }
    for (action, rest) in
        [(Action::Remove, &a[i..]), (Action::Add, &b[j..]), (Action::Unspecified, &old[old.len() - suffix..])]
    {
        edits.extend(rest.iter().map(|it| (action, *it)));
    }
    edits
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
