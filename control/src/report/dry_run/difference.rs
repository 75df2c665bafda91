//! Compares two values of one type, path by path. It parses their complete `Debug` output, so new fields are
//! included without further code.

use std::collections::BTreeMap;
use std::fmt;

/// One value that differs between two versions of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The object: `service web`.
    pub of: String,
    /// The path in the object: `task.containers[0].image`. Empty if the whole object is new or removed.
    pub path: String,
    /// The old value; empty if there was none.
    pub before: String,
    /// The new value; empty if there is none.
    pub after: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { of, path, before, after } = self;
        let part = if path.is_empty() { String::new() } else { format!(": {path}") };
        match (before.as_str(), after.as_str()) {
            ("", after) => write!(f, "+ {of}{part} {after}"),
            (before, "") => write!(f, "- {of}{part} {before}"),
            (before, after) => write!(f, "~ {of}{part} {before} → {after}"),
        }
    }
}

/// All differences, in the order of the newer value's fields.
pub fn diff_values<T: fmt::Debug>(of: &str, before: Option<&T>, after: Option<&T>) -> Vec<Difference> {
    let leaves =
        |value: Option<&T>| value.map_or(Vec::new(), |value| parse_debug_leaves(&format!("{value:#?}")));
    let old = leaves(before);
    let new = leaves(after);
    let old_values: BTreeMap<&str, &str> =
        old.iter().map(|(path, value)| (path.as_str(), value.as_str())).collect();
    let new_values: BTreeMap<&str, &str> =
        new.iter().map(|(path, value)| (path.as_str(), value.as_str())).collect();
    let mut differences = Vec::new();
    let mut add = |path: &str| {
        let before = old_values.get(path).copied().unwrap_or_default();
        let after = new_values.get(path).copied().unwrap_or_default();
        // Empty fields of new or removed objects are left out.
        let is_empty = matches!((before, after), ("", "[]" | "{}" | "None") | ("[]" | "{}" | "None", ""));
        if before != after && !is_empty {
            let [of, path, before, after] = [of, path, before, after].map(str::to_owned);
            differences.push(Difference { of, path, before, after });
        }
    };
    new.iter().for_each(|(path, _)| add(path));
    old.iter().filter(|(path, _)| !new_values.contains_key(path.as_str())).for_each(|(path, _)| add(path));
    differences
}

/// The name that a field had in release 0.1.0. Paths appear in JSON output and in saved plans, so they must not change
/// when a field is renamed.
fn released_name<'a>(parent_path: &str, field: &'a str) -> &'a str {
    let parent = parent_path.trim_end_matches(|c: char| c.is_ascii_digit() || c == '[' || c == ']');
    match (parent, field) {
        ("task.containers", "options") => "profile",
        ("task.placement", "strategy") => "filling",
        ("task.placement.affinities", "topology_key") => "over",
        (_, "file_object") => "content",
        _ => field,
    }
}

/// An open bracket: the path to its contents, and the number of elements read so far.
struct OpenBracket {
    path: String,
    is_parenthesis: bool,
    count: usize,
}

/// Extracts each leaf value with its path from pretty-printed `Debug` output.
fn parse_debug_leaves(text: &str) -> Vec<(String, String)> {
    let mut leaves = Vec::new();
    let mut open: Vec<OpenBracket> = Vec::new();
    for line in text.lines() {
        let line = line.trim().trim_end_matches(',');
        if matches!(line, "}" | "]" | ")") {
            open.pop();
            continue;
        }
        let (key, value) = split_key_value(line);
        let path = match (open.last_mut(), key) {
            (None, None) => String::new(),
            (None, Some(key)) => key.to_owned(),
            (Some(outer), key) => {
                let at = outer.count;
                outer.count += 1;
                match key {
                    Some(key) if outer.path.is_empty() => key.to_owned(),
                    Some(key) => [&outer.path, ".", released_name(&outer.path, key)].concat(),
                    // The content of a tuple struct with one field has the path of the struct itself.
                    None if outer.is_parenthesis && at == 0 => outer.path.clone(),
                    None => format!("{}[{at}]", outer.path),
                }
            }
        };
        match value.chars().last() {
            Some('{' | '[') => open.push(OpenBracket { path, is_parenthesis: false, count: 0 }),
            Some('(') => open.push(OpenBracket { path, is_parenthesis: true, count: 0 }),
            _ => leaves.push((path, value.to_owned())),
        }
    }
    leaves
}

/// The key of a line, if it has one, and its value.
fn split_key_value(line: &str) -> (Option<&str>, &str) {
    let key_ends = if line.starts_with('"') {
        let mut escaped = false;
        let end = line.char_indices().skip(1).find(|(_, c)| {
            let is_closing_quote = *c == '"' && !escaped;
            escaped = *c == '\\' && !escaped;
            is_closing_quote
        });
        end.map(|(at, _)| at + 1).filter(|at| line[*at..].starts_with(": "))
    } else {
        let end = line.find(": ");
        end.filter(|at| line[..*at].chars().all(|c| c.is_alphanumeric() || c == '_'))
    };
    match key_ends {
        Some(at) => (Some(line[..at].trim_matches('"')), &line[at + 2..]),
        None => (None, line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_fields_keep_their_released_paths() {
        for (parent, field, released) in [
            ("task.containers[12]", "options", "profile"),
            ("task.placement", "strategy", "filling"),
            ("task.placement.affinities[0]", "topology_key", "over"),
            ("labels", "options", "options"),
        ] {
            assert_eq!(released_name(parent, field), released);
        }
    }
}
