//! Compose variable interpolation: `$V`, `${V}`, `${V:-default}`, `${V-default}`, `${V:?reason}`, `${V?reason}`,
//! `${V:+other}` and `${V+other}`, which may be nested, and `$$` for a literal dollar sign. With a colon, an empty
//! variable is treated as unset. Any other `$` is kept.

use std::collections::{BTreeMap, BTreeSet};

/// The maximum nesting depth of variables.
const DEPTH_MAX: usize = 30;
/// The maximum length of an expanded string.
const BYTES_MAX: usize = 16 << 20;

/// The variables referenced so far.
#[derive(Debug, Default)]
pub struct UsedVariables {
    /// All referenced variables, with their values.
    pub values: BTreeMap<String, Option<String>>,
    /// Referenced variables that are unset and have no default, and so expanded to an empty string.
    pub unset: BTreeSet<String>,
    /// Variables that `${V:?reason}` or `${V?reason}` requires, and that have no value.
    pub required: BTreeSet<String>,
}

/// Finds the value of a variable.
pub type VariableLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Interpolates the variables in a string.
pub fn expand(text: &str, value: VariableLookup<'_>, used: &mut UsedVariables) -> Result<String, String> {
    let mut expansion = Expansion { value, used, error: None };
    let expanded = expansion.expand_text(text, 0);
    expansion.error.map_or(expanded, Err)
}

struct Expansion<'a> {
    value: VariableLookup<'a>,
    used: &'a mut UsedVariables,
    /// The error for the first required variable without a value. Expansion continues, to find the others.
    error: Option<String>,
}

impl Expansion<'_> {
    fn expand_text(&mut self, mut rest: &str, depth: usize) -> Result<String, String> {
        if depth > DEPTH_MAX {
            return Err("variables are nested too deeply".into());
        }
        let mut out = String::new();
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            if let Some(after) = after.strip_prefix('$') {
                out.push('$');
                rest = after;
            } else if let Some(inside) = after.strip_prefix('{') {
                let end = find_closing_brace(inside).ok_or("`${` has no closing `}`")?;
                out.push_str(&self.expand_braced(&inside[..end], depth)?);
                rest = &inside[end + 1..];
            } else {
                let (name, after) = after.split_at(name_length(after));
                out.push_str(&if name.is_empty() { "$".to_owned() } else { self.expand_name(name) });
                rest = after;
            }
            if out.len() > BYTES_MAX {
                return Err(format!("the value exceeds {} MiB after expanding variables", BYTES_MAX >> 20));
            }
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Evaluates the expression between `${` and `}`.
    fn expand_braced(&mut self, inside: &str, depth: usize) -> Result<String, String> {
        let (name, modifier) = inside.split_at(name_length(inside));
        if name.is_empty() {
            return Err(format!("`${{{inside}}}` has no variable name; use `$$` for a literal dollar sign"));
        }
        if modifier.is_empty() {
            return Ok(self.expand_name(name));
        }
        let (sign, empty_is_set) = match modifier.strip_prefix(':') {
            Some(sign) => (sign, false),
            None => (modifier, true),
        };
        let value = self.value(name).filter(|value| empty_is_set || !value.is_empty());
        if let Some(word) = sign.strip_prefix('-') {
            value.map_or_else(|| self.expand_text(word, depth + 1), Ok)
        } else if let Some(word) = sign.strip_prefix('+') {
            value.map_or_else(|| Ok(String::new()), |_| self.expand_text(word, depth + 1))
        } else if let Some(word) = sign.strip_prefix('?') {
            match value {
                Some(value) => Ok(value),
                None => {
                    let reason = self.expand_text(word, depth + 1)?;
                    let colon = if reason.is_empty() { "" } else { ": " };
                    let state = if empty_is_set { "not set" } else { "empty or not set" };
                    self.used.required.insert(name.to_owned());
                    self.error.get_or_insert(format!(
                        "the variable `{name}` is required but {state}{colon}{reason}"
                    ));
                    Ok(String::new())
                }
            }
        } else {
            Err(format!(
                "invalid interpolation `${{{inside}}}`; expected a form such as `${{{name}:-default}}`"
            ))
        }
    }

    fn expand_name(&mut self, name: &str) -> String {
        self.value(name).unwrap_or_else(|| {
            self.used.unset.insert(name.to_owned());
            String::new()
        })
    }

    fn value(&mut self, name: &str) -> Option<String> {
        let value = (self.value)(name);
        self.used.values.insert(name.to_owned(), value.clone());
        value
    }
}

/// The length of the variable name at the start of `text`.
fn name_length(text: &str) -> usize {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        0
    } else {
        text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
    }
}

/// Finds the closing brace of a variable, given the text after its opening brace. As in compose-go
/// (`template/template.go`), a brace directly after an opening brace is not counted. If the braces are unbalanced, the
/// last closing brace in the line ends the variable.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate();
    let mut open = 1;
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'{' => {
                open += 1;
                bytes.next();
            }
            b'}' if open == 1 => return Some(index),
            b'}' => open -= 1,
            _ => {}
        }
    }
    text.lines().next()?.rfind('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        let value = |name: &str| match name {
            "A" => Some("a".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        expand(text, &value, &mut UsedVariables::default())
    }

    #[test]
    fn every_form_of_a_variable_is_read() {
        for (text, is) in [
            ("$A/${A}-$A.x", "a/a-a.x"),
            ("$$A $${A}", "$A ${A}"),
            ("[$NONE${NONE}$EMPTY]", "[]"),
            ("${A-d}${NONE-d}[${EMPTY-d}]", "ad[]"),
            ("${A:-d}${NONE:-d}${EMPTY:-d}", "add"),
            ("${A+o}[${NONE+o}]${EMPTY+o}", "o[]o"),
            ("${A:+o}[${NONE:+o}${EMPTY:+o}]", "o[]"),
            ("${A?no}${A:?no}[${EMPTY?no}]", "aa[]"),
            ("${NONE:-${EMPTY:-${A}}}/x", "a/x"),
            ("${NONE:-http://x:80/?a=b-c}", "http://x:80/?a=b-c"),
            ("${A:-${NONE?not needed}}", "a"),
            ("é$A", "éa"),
            ("5$ ^a$|b $1 $(date) $? $2y$10$.", "5$ ^a$|b $1 $(date) $? $2y$10$."),
            (r#"${A:-{"a":1}} ${NONE:-{"a":{"b":1}}}"#, r#"a {"a":{"b":1}}"#),
            ("${A:-{}}", "a"),
            ("${NONE:-{x}", "{x"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(is), "{text}");
        }
    }

    #[test]
    fn errors_name_the_variable_and_the_fix() {
        for (text, message) in [
            ("${DOMAIN?set it to your domain}", "`DOMAIN` is required but not set: set it to your domain"),
            ("${EMPTY:?}", "`EMPTY` is required but empty or not set"),
            ("${}", "use `$$`"),
            ("${A", "no closing `}`"),
            ("${A/b/c}", "`${A:-default}`"),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.contains(message), "{text}: {error}");
        }
        assert!(read(&format!("{}A", "${B:-".repeat(99))).is_err());
        assert!(read(&format!("{}{}", "${B:-".repeat(99), "}".repeat(99))).is_err());
    }
}
