//! Serializes a tree as YAML that [`load`](super::load) reads back to the same tree.

use crate::compose::tree::{Key, Node, Value};
use std::fmt::Write as _;

/// Serializes an interpolated tree as a YAML file.
pub fn write(root: &Node) -> String {
    let mut root = root.clone();
    escape(&mut root);
    write_unresolved(&root)
}

/// Doubles all dollar signs, since `load` reads `$$` as one.
fn escape(node: &mut Node) {
    match &mut node.value {
        Value::Null => {}
        Value::Text { text, .. } => *text = text.replace('$', "$$"),
        Value::List(items) => items.iter_mut().for_each(escape),
        Value::Map(entries) => entries.iter_mut().for_each(|(_, value)| escape(value)),
    }
}

/// Serializes a tree whose variables were not interpolated.
pub fn write_unresolved(root: &Node) -> String {
    let mut out = String::new();
    match &root.value {
        Value::Map(entries) if !entries.is_empty() => write_entries(&mut out, entries, 0, false),
        Value::List(items) if !items.is_empty() => write_items(&mut out, items, 0),
        Value::Null | Value::Text { .. } | Value::List(_) | Value::Map(_) => {
            let mut value = String::new();
            write_value(&mut value, root, 0);
            out.push_str(value.trim_start_matches(' '));
        }
    }
    out
}

/// Whether the string can be written as a plain (unquoted) scalar. Numbers and words such as `yes` need no quotes,
/// because a [`Node`] keeps their original text.
pub fn fits_plain_scalar(text: &str) -> bool {
    let has_safe_start = match text.as_bytes() {
        [] => false,
        [b'-', next, ..] => next.is_ascii_alphanumeric() || b"./_".contains(next) || is_flag(text),
        [first, ..] => !b"- ?:,[]{}#&*!|>'\"%@`~".contains(first),
    };
    has_safe_start
        && !is_null(text)
        && !text.starts_with("...")
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && text.chars().all(is_printable)
}

/// Whether YAML parses the text as null.
pub fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Whether the text starts like `--flag`, as opposed to the document separator `---`.
fn is_flag(text: &str) -> bool {
    text.strip_prefix("--").is_some_and(|name| name.starts_with(|c: char| c.is_ascii_alphanumeric()))
}

fn is_printable(c: char) -> bool {
    matches!(c, ' '..='~') || c.is_alphanumeric()
}

fn indent(out: &mut String, columns: usize) {
    out.extend(std::iter::repeat_n(' ', columns));
}

/// Writes the entries of a mapping. If `continues_line` is set, the first entry continues the current line.
fn write_entries(out: &mut String, entries: &[(Key, Node)], column: usize, mut continues_line: bool) {
    for (key, value) in entries {
        if !std::mem::take(&mut continues_line) {
            indent(out, column);
        }
        // An unquoted `<<` would be a merge key.
        if fits_plain_scalar(&key.name) && key.name != "<<" {
            out.push_str(&key.name)
        } else {
            write_quoted(out, &key.name)
        }
        out.push(':');
        write_value(out, value, column + 2);
    }
}

fn write_items(out: &mut String, items: &[Node], column: usize) {
    for item in items {
        indent(out, column);
        out.push('-');
        match &item.value {
            Value::Map(entries) if !entries.is_empty() => {
                out.push(' ');
                write_entries(out, entries, column + 2, true);
            }
            Value::Null | Value::Text { .. } | Value::List(_) | Value::Map(_) => {
                write_value(out, item, column + 2);
            }
        }
    }
}

/// Writes the value after a key or a dash, and ends the line. Continuation lines start at `column`.
fn write_value(out: &mut String, node: &Node, column: usize) {
    match &node.value {
        Value::Null => out.push_str(" null\n"),
        Value::Text { text, quoted } => {
            out.push(' ');
            if !quoted && fits_plain_scalar(text) {
                out.push_str(text);
            } else if fits_block_scalar(text) {
                return write_block(out, text, column);
            } else {
                write_quoted(out, text);
            }
            out.push('\n');
        }
        Value::List(items) if items.is_empty() => out.push_str(" []\n"),
        Value::Map(entries) if entries.is_empty() => out.push_str(" {}\n"),
        Value::List(items) => {
            out.push('\n');
            write_items(out, items, column);
        }
        Value::Map(entries) => {
            out.push('\n');
            write_entries(out, entries, column, false);
        }
    }
}

/// Whether a block scalar preserves the text: it has several lines, none of which starts or ends with a space.
fn fits_block_scalar(text: &str) -> bool {
    let text = text.strip_suffix('\n').unwrap_or(text);
    text.contains('\n')
        && !text.starts_with('\n')
        && !text.ends_with('\n')
        && text.split('\n').all(|line| !line.ends_with(' ') && line.chars().all(is_printable))
        && !text.starts_with(' ')
}

fn write_block(out: &mut String, text: &str, column: usize) {
    let without_newline = text.strip_suffix('\n');
    out.push_str(if without_newline.is_some() { "|\n" } else { "|-\n" });
    for line in without_newline.unwrap_or(text).split('\n') {
        if !line.is_empty() {
            indent(out, column);
            out.push_str(line);
        }
        out.push('\n');
    }
}

fn write_quoted(out: &mut String, text: &str) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            c if is_printable(c) => out.push(c),
            c => write!(out, "\\U{:08X}", u32::from(c)).expect("writing to a String cannot fail"),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_quotes_where_yaml_needs_them() {
        for text in ["a", "0440", "yes", "-1", "--flag=x", "a:b", "a#b", "/x y", "é", "<<", "$X", "^a", "(b)"]
        {
            assert!(fits_plain_scalar(text), "{text:?}");
        }
        for text in [
            "", "~", "null", "-", "- a", "---", "a: b", "a:", "a #b", " a", "a ", "*a", "&a", "\"a", "{a",
            "a\nb",
        ] {
            assert!(!fits_plain_scalar(text), "{text:?}");
        }
    }
}
