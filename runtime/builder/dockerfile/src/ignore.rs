//! `.dockerignore` files, with the semantics of moby/patternmatcher.

use crate::glob::{self, Token};
use crate::limits::PATTERNS_MAX;
use crate::{Diagnostic, Lines, parse, path};

/// Patterns that exclude files. The last one that matches a path or one of its parents decides.
#[derive(Clone, Debug, Default)]
pub struct IgnoreRules {
    rules: Vec<Rule>,
}

#[derive(Clone, Debug)]
struct Rule {
    pattern: String,
    is_exception: bool,
    tokens: Vec<Token>,
}

impl IgnoreRules {
    /// Parses a `.dockerignore` file.
    pub fn parse(file: &[u8]) -> Result<Self, Diagnostic> {
        let text = parse::decode(file).map_err(|message| Diagnostic { lines: Lines::default(), message })?;
        let mut rules = Self::default();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.starts_with('#')) {
            rules.add(line).map_err(|message| Diagnostic { lines: Lines::single(number), message })?;
        }
        Ok(rules)
    }

    /// Compiles a list of patterns. Unlike in a `.dockerignore` file, `#` does not start a comment.
    pub fn new(patterns: &[String]) -> Result<Self, String> {
        let mut rules = Self::default();
        patterns.iter().try_for_each(|pattern| rules.add(pattern))?;
        Ok(rules)
    }

    /// Whether a normalized relative path is excluded. The root never is.
    pub fn is_ignored(&self, path: &str) -> bool {
        !matches!(path, "" | ".")
            && self.rules.iter().rfind(|rule| rule.matches(path)).is_some_and(|rule| !rule.is_exception)
    }

    /// Whether a negated (`!`) pattern could re-include a path inside this ignored directory.
    pub fn may_include_below(&self, directory: &str) -> bool {
        let mut later_rules =
            self.rules.iter().rev().take_while(|rule| rule.is_exception || !rule.matches(directory));
        later_rules.any(|rule| rule.is_exception && rule.may_match_below(directory))
    }

    /// The cleaned patterns; exceptions start with `!`.
    pub fn patterns(&self) -> Vec<String> {
        self.rules
            .iter()
            .map(|rule| format!("{}{}", if rule.is_exception { "!" } else { "" }, rule.pattern))
            .collect()
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        let (is_exception, pattern) = match line.trim() {
            "" => return Ok(()),
            "!" => return Err("`!` needs a pattern after it, as in `!README.md`".to_owned()),
            line => line.strip_prefix('!').map_or((false, line), |rest| (true, rest.trim())),
        };
        if self.rules.len() == PATTERNS_MAX {
            return Err(format!("there are more than {PATTERNS_MAX} patterns; combine them with wildcards"));
        }
        let pattern = path::clean(path::clean(pattern).trim_start_matches('/'));
        let mut tokens = glob::compile(&pattern, true)?;
        // Docker treats `**.log` as a plain suffix.
        if let [first @ Token::Directories, Token::Literal(_)] = &mut tokens[..]
            && !pattern.starts_with("**/")
        {
            *first = Token::ANY_PATH;
        }
        self.rules.push(Rule { pattern, is_exception, tokens });
        Ok(())
    }
}

impl Rule {
    fn matches(&self, path: &str) -> bool {
        // Rejects most paths without allocating.
        if self.tokens.iter().any(|token| matches!(token, Token::Literal(text) if !path.contains(text))) {
            return false;
        }
        glob::match_ends(&self.tokens, path)
            .into_iter()
            .any(|end| matches!(path.as_bytes().get(end), None | Some(b'/')))
    }

    fn may_match_below(&self, directory: &str) -> bool {
        // Compare only the components before the first `**`, character class or escape, since those can match a slash.
        let fixed =
            self.pattern.split('/').take_while(|part| !part.contains("**") && !part.contains(['[', '\\']));
        fixed.zip(directory.split('/')).all(|(part, name)| glob::matches(part, name))
    }
}
