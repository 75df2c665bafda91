//! Regular expressions for requests, which are compiled once and not for each request.

use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;

/// The size limit of a compiled expression.
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// A regular expression. It is compiled when it is first used.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Pattern {
    text: String,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    /// Compiles a regular expression immediately, rather than on first use.
    ///
    /// # Errors
    /// If the expression is invalid.
    pub fn new(text: &str) -> Result<Self, String> {
        let pattern = Self::from(text);
        match pattern.regex() {
            Some(_) => Ok(pattern),
            None => Err(format!("`{text}` is not a valid regular expression")),
        }
    }

    /// Whether the expression matches anywhere in the text.
    pub fn is_match(&self, text: &str) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(text))
    }

    /// Returns the first match in `text`.
    pub fn find<'a>(&self, text: &'a str) -> Option<&'a str> {
        Some(self.regex()?.find(text)?.as_str())
    }

    /// Replaces all matches; `${1}` stands for the first group. Returns `None` if there is no match.
    pub fn replace(&self, text: &str, replacement: &str) -> Option<String> {
        let regex = self.regex().filter(|regex| regex.is_match(text))?;
        Some(regex.replace_all(text, replacement).into_owned())
    }

    /// The expression as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn regex(&self) -> Option<&Regex> {
        let compile = || RegexBuilder::new(&self.text).size_limit(COMPILED_BYTES_MAX).build().ok();
        self.compiled.get_or_init(compile).as_ref()
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl From<String> for Pattern {
    fn from(text: String) -> Self {
        Self { text, compiled: OnceLock::new() }
    }
}

impl From<&str> for Pattern {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_is_equal_before_and_after_its_first_use() {
        let pattern = Pattern::from("^a(.)");
        let used = pattern.clone();
        assert_eq!(used.replace("abc", "${1}-").as_deref(), Some("b-c"));
        assert_eq!(used.replace("xyz", "${1}-"), None);
        assert_eq!((used.clone(), String::from(used)), (pattern, "^a(.)".to_owned()));
        assert!(Pattern::new("(").is_err());
    }
}
