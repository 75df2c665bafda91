//! Checks that the `--format` and JSON output keys mentioned in the documentation exist.

use super::code;
use super::nearest;
use std::collections::BTreeSet;
use std::fs;

/// The source directories that are searched for output keys.
const SOURCES: [&str; 3] = ["frontends/cli/src", "control/src", "formats/docker/src"];
/// A Markdown table lists output keys if its second column has one of these headings.
const KEY_COLUMN_HEADINGS: [&str; 2] = ["columns", "keys"];
/// Ordinary words that may appear between the output keys in a table cell, and are ignored.
const IGNORED_WORDS: [&str; 7] = ["also", "and", "for", "or", "their", "variants", "with"];

#[test]
fn the_documentation_names_only_keys_that_exist() {
    let known = keys_in_sources();
    let mut errors = Vec::new();
    for (page, text) in code::pages() {
        for (line, key) in keys_in_page(&text) {
            let (key, exists) = match key.strip_suffix('…') {
                Some(prefix) => (prefix, known.iter().any(|known| known.starts_with(prefix))),
                None => (key, known.contains(key)),
            };
            if !exists {
                errors.push(format!(
                    "{page}:{line}: no output has `{key}`; the nearest is `{}`",
                    nearest(key, &known)
                ));
            }
        }
    }
    assert!(errors.is_empty(), "\n{}", errors.join("\n"));
}

#[test]
fn keys_are_found_in_templates_and_tables() {
    let page = "`{{range .A.B}}{{.C}}{{end}}` `D`\n\n| x | keys |\n|---|---|\n| y | E.{F,[G]} or H…, with `--i` |\n\nJ\n\
                `ls --format json` has `Kind` and `K`";
    let keys = keys_in_page(page);
    assert_eq!(keys, [(1, "A"), (1, "B"), (1, "C"), (5, "E"), (5, "F"), (5, "G"), (5, "H…"), (8, "Kind")]);
}

/// The strings in the source code that could be keys.
fn keys_in_sources() -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for path in SOURCES.iter().flat_map(|folder| code::files(&code::root().join(folder), "rs")) {
        let source = fs::read_to_string(path).expect("a source");
        let without_tests = source.split("mod tests {").next().unwrap_or_default();
        // Splitting at dots also finds template placeholders such as `.Task.Slot`.
        let texts = without_tests.split('"').flat_map(|text| text.split('.'));
        keys.extend(
            texts.filter(|text| !text.is_empty() && text.chars().all(is_key_char)).map(str::to_owned),
        );
    }
    keys
}

fn is_key_char(c: char) -> bool {
    c.is_ascii_alphanumeric()
}

/// Returns the output keys that a page mentions, with their line numbers.
fn keys_in_page(page: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut is_table_of_keys = false;
    for (number, line) in (1..).zip(page.lines()) {
        let cell = line.split('|').nth(2).map(str::trim);
        let mut keys: Vec<&str> = keys_in_templates(line);
        match cell {
            None => is_table_of_keys = false,
            Some(cell) if KEY_COLUMN_HEADINGS.contains(&cell) => is_table_of_keys = true,
            Some(cell) if is_table_of_keys => keys.extend(keys_in_row(cell)),
            Some(_) => {}
        }
        if line.contains("--format") {
            keys.extend(line.split('`').skip(1).step_by(2).filter(|span| looks_like_key(span)));
        }
        found.extend(keys.into_iter().map(|key| (number, key)));
    }
    found
}

/// The keys in templates: `A` and `B` in `{{.A.B}}`.
fn keys_in_templates(line: &str) -> Vec<&str> {
    let actions = line.split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
    let tokens = actions.flat_map(|(action, _)| action.split(|c: char| c != '.' && !is_key_char(c)));
    tokens
        .filter_map(|word| word.strip_prefix('.'))
        .flat_map(|path| path.split('.'))
        .filter(|key| !key.is_empty())
        .collect()
}

/// The keys in a row of a table. Code spans are left out, since they hold options.
fn keys_in_row(cell: &str) -> impl Iterator<Item = &str> {
    let texts = cell.split('`').step_by(2);
    let tokens = texts.flat_map(|text| text.split(|c: char| c != '…' && !is_key_char(c)));
    tokens.filter(|word| !word.is_empty() && !IGNORED_WORDS.contains(word))
}

/// Whether a code span looks like a key: `Troubles`, but not `NAME` or `json`.
fn looks_like_key(span: &str) -> bool {
    let mut chars = span.chars();
    let is_capitalized =
        chars.next().is_some_and(char::is_uppercase) && chars.next().is_some_and(char::is_lowercase);
    is_capitalized && span.chars().all(is_key_char)
}
