//! Environment variables and labels, including those from files.

use super::container::parse_string;
use super::cursor::{Cursor, FileLookup};
use super::{Applied, Draft, Key, handled_elsewhere, parse_object, sanitize_for_display};
use crate::compose::load::add_variables;
use std::collections::BTreeMap;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("env_file", Applied(handled_elsewhere), "with `required` and `format: raw`"),
    (
        "environment",
        Applied(handled_elsewhere),
        "YAML does not reinterpret values; templates such as `{{.Task.Slot}}` are filled in",
    ),
    ("label_file", Applied(parse_label_file), ""),
];

/// Reads `environment` and `env_file`. `environment` takes precedence, and values in the files may refer to it.
pub(super) fn resolve_environment(from: &Cursor<'_>, into: &mut Draft) {
    let inline_env = from.get("environment").map(|from| parse_environment(&from)).unwrap_or_default();
    let lookup =
        |name: &str| from.scope.variable(name).map(str::to_owned).or_else(|| inline_env.get(name)?.clone());
    for item in from.get("env_file").iter().flat_map(Cursor::one_or_many) {
        let mut file = EnvFile { path: String::new(), is_required: true, is_raw: false };
        if item.is_map() {
            parse_object(&item, &[ENV_FILE_KEYS], &mut file);
        } else {
            file.path = parse_string(&item);
        }
        read_env_file(&item, &file, &lookup, &mut into.env);
    }
    into.env.extend(inline_env.into_iter().filter_map(|(name, value)| Some((name, value?))));
}

/// A variable without a value is taken from the deploying machine's environment, if it is set there.
pub(super) fn parse_environment(from: &Cursor<'_>) -> BTreeMap<String, Option<String>> {
    let pairs = from.pairs();
    if pairs.iter().any(|(name, _)| name.is_empty()) {
        from.reject("expected NAME=VALUE");
    }
    let resolve = |(name, value): (String, Option<String>)| {
        let value = value.or_else(|| from.scope.variable(&name).map(str::to_owned));
        (name, value)
    };
    pairs.into_iter().map(resolve).collect()
}

/// An `env_file` entry.
pub(super) struct EnvFile {
    path: String,
    is_required: bool,
    is_raw: bool,
}

pub(super) const ENV_FILE_KEYS: &[Key<EnvFile>] = &[
    ("format", Applied(|from, into| into.is_raw = from.parse_one_of(&[("raw", ())]).is_some()), ""),
    ("path", Applied(|from, into| into.path = parse_string(from)), ""),
    ("required", Applied(|from, into| into.is_required = from.boolean()), ""),
];

fn parse_label_file(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.one_or_many() {
        let file = EnvFile { path: parse_string(&item), is_required: true, is_raw: false };
        let mut labels = BTreeMap::new();
        read_env_file(&item, &file, &|_| None, &mut labels);
        for (name, value) in labels {
            // Labels in the Compose file take precedence.
            into.container.labels.entry(name).or_insert(value);
        }
    }
}

/// Adds the variables from an env file. Values can reference the `lookup` variables and variables from earlier files.
fn read_env_file(
    from: &Cursor<'_>,
    file: &EnvFile,
    lookup: &dyn Fn(&str) -> Option<String>,
    into: &mut BTreeMap<String, String>,
) {
    let path = from.path(&file.path);
    if !file.is_required && matches!(from.scope.find(&path), FileLookup::Missing(_)) {
        return;
    }
    let Some(bytes) = from.read_file(&path) else { return };
    let mut unset = Vec::new();
    let added = if file.is_raw {
        parse_raw_env_file(bytes).map(|variables| into.extend(variables))
    } else {
        add_variables(bytes, lookup, into, &mut unset)
    };
    for line in unset {
        from.warn(format!(
            "{}: line {line}: `$` refers to an unset variable, which expands to an empty string; use single quotes \
            for a literal dollar sign",
            sanitize_for_display(&file.path)
        ));
    }
    if let Err(reason) = added {
        from.reject(format!("{}: {reason}", sanitize_for_display(&file.path)));
    }
}

/// Lines of `NAME=VALUE` whose values are taken as they are, quotes included.
fn parse_raw_env_file(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    for (number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n')) {
        let decoded = String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line));
        let text = decoded.trim_start_matches('\u{feff}').trim_start();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        if std::str::from_utf8(line).is_err() {
            return Err(format!("line {number} is not UTF-8; save the file as UTF-8"));
        }
        // Do not quote the line, which may contain part of a password.
        let Some((name, value)) = text.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            return Err(format!("line {number} is not NAME=VALUE"));
        };
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(variables)
}
