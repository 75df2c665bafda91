//! Parses env files as Compose does (`.env`, `env_file`): quotes, comments, `export` and interpolation.
//! `docker run --env-file` uses different rules.
//!
//! Errors never quote the file, since it may contain passwords or keys.

use super::interpolate::{UsedVariables, VariableLookup, expand};
use super::text;
use std::collections::BTreeMap;

/// Parses the variables in an env file.
pub fn parse_dotenv(text: &[u8]) -> Result<BTreeMap<String, String>, String> {
    parse_with_variables(text, &BTreeMap::new())
}

/// Parses a file whose values may reference the `environment` variables. A name without a value inherits the known variable
/// of that name.
pub fn parse_with_variables(
    text: &[u8],
    environment: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    parse_reporting_unset(text, environment, &mut Vec::new())
}

/// Like [`parse_with_variables`], but also adds the lines that reference unset variables to `unset`. Such references
/// expand to an empty string and are often unintended, as when a password contains a dollar sign.
pub fn parse_reporting_unset(
    text: &[u8],
    environment: &BTreeMap<String, String>,
    unset: &mut Vec<usize>,
) -> Result<BTreeMap<String, String>, String> {
    let mut read = BTreeMap::new();
    add_variables(text, &|name| environment.get(name).cloned(), &mut read, unset).map(|()| read)
}

/// Like [`parse_reporting_unset`], but adds to `read`, the variables from earlier files, which values can reference.
pub(crate) fn add_variables(
    text: &[u8],
    lookup: VariableLookup<'_>,
    read: &mut BTreeMap<String, String>,
    unset: &mut Vec<usize>,
) -> Result<(), String> {
    let text = text::decode_env_file(text).map_err(|fault| format!("line {}: {}", fault.line, fault.text))?;
    let mut rest = text.as_str();
    let mut counted_bytes = 0;
    let mut line = 1;
    loop {
        // Concatenated files have a byte order mark at the start of each part.
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if rest.is_empty() {
            return Ok(());
        }
        if rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, rest)| rest);
            continue;
        }
        let start = text.len() - rest.len();
        line += text[std::mem::replace(&mut counted_bytes, start)..start].matches('\n').count();
        let mut used = UsedVariables::default();
        rest =
            parse_variable(rest, lookup, read, &mut used).map_err(|error| format!("line {line}: {error}"))?;
        if !used.unset.is_empty() {
            unset.push(line);
        }
    }
}

/// Parses the variable at the start of `text`, and returns the remaining input.
fn parse_variable<'t>(
    text: &'t str,
    lookup: VariableLookup<'_>,
    read: &mut BTreeMap<String, String>,
    used: &mut UsedVariables,
) -> Result<&'t str, String> {
    let text = match text.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest.trim_start_matches([' ', '\t']),
        _ => text,
    };
    let end = text.find(['=', ':', '\n']).unwrap_or(text.len());
    let name = text[..end].trim_end();
    if name.contains(text::UNDECODABLE) {
        return Err(text::NOT_UTF8.to_owned());
    }
    let is_name = |c: char| c.is_alphanumeric() || "_.-[]".contains(c);
    if name.is_empty() || !name.chars().all(is_name) {
        let text = "missing variable name; expected NAME=VALUE, and a multi-line value \
        needs quotes";
        return Err(text.to_owned());
    }
    if text[end..].is_empty() || text[end..].starts_with('\n') {
        if let Some(value) = lookup(name) {
            read.insert(name.to_owned(), value);
        }
        return Ok(&text[end..]);
    }
    let value = text[end + 1..].trim_start_matches([' ', '\t']);
    let (value, rest) = match value.chars().next() {
        Some('\'') => parse_quoted(&value[1..], '\'')?,
        Some('"') => {
            let (value, rest) = parse_quoted(&value[1..], '"')?;
            (expand_variables(&unescape(&value), lookup, read, used)?, rest)
        }
        _ => {
            let (line, rest) = value.split_once('\n').unwrap_or((value, ""));
            let line = line.split_once(" #").map_or(line, |(value, _)| value);
            (expand_variables(line.trim(), lookup, read, used)?, rest)
        }
    };
    if value.contains(text::UNDECODABLE) {
        return Err(text::NOT_UTF8.to_owned());
    }
    read.insert(name.to_owned(), value);
    Ok(rest)
}

/// Returns the text up to the closing quote, and the input after the end of that line. A backslash escapes the quote.
fn parse_quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let mut value = String::new();
    let mut escaped = false;
    for (index, c) in text.char_indices() {
        if c == quote && !escaped {
            let (end, rest) = text[index + 1..].split_once('\n').unwrap_or((&text[index + 1..], ""));
            let end = end.trim();
            return if end.is_empty() || end.starts_with('#') {
                Ok((value, rest))
            } else {
                Err("unexpected text after the closing quote; put the whole value in quotes".to_owned())
            };
        }
        if escaped && c != quote {
            value.push('\\');
        }
        escaped = c == '\\' && !escaped;
        if !escaped {
            value.push(c);
        }
    }
    Err(format!("the quote {quote} that opens the value is not closed"))
}

/// Expands the escape sequences of a shell's `echo`, plus `\$` for a dollar sign.
fn unescape(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let Some(next) = chars.peek().copied().filter(|_| c == '\\') else {
            out.push(c);
            continue;
        };
        let unescaped = match next {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            '\\' | '"' => next,
            '$' => {
                // Double the dollar sign, because interpolation runs next.
                out.push('$');
                '$'
            }
            _ => {
                out.push('\\');
                continue;
            }
        };
        out.push(unescaped);
        chars.next();
    }
    out
}

fn expand_variables(
    text: &str,
    lookup: VariableLookup<'_>,
    read: &BTreeMap<String, String>,
    used: &mut UsedVariables,
) -> Result<String, String> {
    let value = |name: &str| lookup(name).or_else(|| read.get(name).cloned());
    expand(text, &value, used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_as_in_compose() {
        for (text, value) in [
            ("A=b", "b"),
            ("A = b ", "b"),
            ("A: b=c", "b=c"),
            ("export A=b", "b"),
            ("\u{feff}A=b\r\n", "b"),
            ("# first\n\n  A=b # last", "b"),
            ("A=b#c", "b#c"),
            ("A=#b", "#b"),
            ("A= #b # c", "#b"),
            ("A=ab$9x!$#$", "ab$9x!$#$"),
            ("A=", ""),
            ("A='b # $C \\n' # last", "b # $C \\n"),
            ("A='it\\'s'", "it's"),
            ("A=\"b\\tc \\\"d\\\" \\$C \\x\"", "b\tc \"d\" $C \\x"),
            ("A=\"one\ntwo\"\nB=1", "one\ntwo"),
            ("B=1\nA=$B${C:-2}", "12"),
            ("KNOWN=file\nA=$KNOWN", "shell"),
            ("B=1\nA", "known"),
        ] {
            let known = [("KNOWN", "shell"), ("A", "known")];
            let known = known.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            let read = parse_with_variables(text.as_bytes(), &known).expect(text);
            assert_eq!(read.get("A").map(String::as_str), Some(value), "{text:?}");
        }
        assert_eq!(parse_dotenv(b"A\nB=1\n"), Ok(BTreeMap::from([("B".to_owned(), "1".to_owned())])));
    }

    #[test]
    fn lines_with_unset_variables_are_reported() {
        let text = "A=pa$word\nB='pa$word'\nC=$A${D:-}\nE=\"$F\"";
        let mut unset = Vec::new();
        let read = parse_reporting_unset(text.as_bytes(), &BTreeMap::new(), &mut unset).expect("variables");
        assert_eq!((read["A"].as_str(), read["B"].as_str(), unset), ("pa", "pa$word", vec![1, 4]));
    }

    #[test]
    fn mistakes_are_rejected_by_line() {
        for (text, message) in [
            ("A=1\nB C=2", "line 2: missing variable name"),
            ("\n=2", "line 2: missing variable name"),
            ("KEY=MIIE\nhunter2/x+y==", "line 2: missing variable name"),
            ("A=\"b\nc", "line 1: the quote \" that opens the value is not closed"),
            ("A=1\nB='c'hunter2", "line 2: unexpected text after the closing quote"),
            ("A=1\n\n# c\nB='\n'\nC=${", "line 6: `${` has no closing"),
        ] {
            let error = parse_dotenv(text.as_bytes()).expect_err(text);
            assert!(error.starts_with(message) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
