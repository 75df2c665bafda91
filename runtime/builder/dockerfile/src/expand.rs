//! Expands variables and removes quotes and escapes, in the subset of shell syntax that Dockerfiles support.

use std::collections::{BTreeMap, BTreeSet};

use crate::diagnostic::{quote, summarize};
use crate::glob::{Token, match_ends};
use crate::limits::{Budget, NESTING_MAX, VALUE_BYTES_MAX};

/// Variables in the order of their first assignment.
#[derive(Clone, Default)]
pub struct Variables {
    entries: Vec<(String, String)>,
    positions: BTreeMap<String, usize>,
}

impl Variables {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|at| self.entries[*at].1.as_str())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        let at = *self.positions.entry(name.to_owned()).or_insert(self.entries.len());
        match self.entries.get_mut(at) {
            Some(entry) => entry.1 = value.to_owned(),
            None => self.entries.push((name.to_owned(), value.to_owned())),
        }
    }

    /// Each variable as `NAME=value`.
    pub fn assignments(&self) -> Vec<String> {
        self.entries.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Charges the size of one copy of the variables to the planning budget.
    pub fn charge_to_budget(&self, budget: &Budget) -> Result<(), String> {
        self.entries.iter().try_for_each(|(name, value)| budget.spend(name.len() + value.len()))
    }
}

pub struct Expander<'a> {
    /// The variables that were used without a value or a default.
    pub undefined: BTreeSet<&'a str>,
    variables: &'a Variables,
    budget: &'a Budget,
    escape: char,
    keeps_quotes: bool,
    rest: &'a str,
    depth: usize,
}

/// Whether expansion keeps escape characters. Patterns keep them, so that `\*` differs from `*`.
#[derive(Clone, Copy, PartialEq)]
enum Escapes {
    Keep,
    Remove,
}

impl<'a> Expander<'a> {
    pub fn new(variables: &'a Variables, budget: &'a Budget, escape: char) -> Self {
        Self {
            undefined: BTreeSet::new(),
            variables,
            budget,
            escape,
            keeps_quotes: false,
            rest: "",
            depth: 0,
        }
    }

    pub fn for_heredoc(variables: &'a Variables, budget: &'a Budget) -> Self {
        Self { keeps_quotes: true, ..Self::new(variables, budget, '\\') }
    }

    pub fn expand(&mut self, text: &'a str) -> Result<String, String> {
        self.budget.spend(text.len())?;
        self.rest = text;
        self.read_until(None, Escapes::Remove)
            .map_err(|error| format!("cannot expand {}: {error}", quote(text)))
    }

    fn read_until(&mut self, end: Option<char>, escapes: Escapes) -> Result<String, String> {
        let is_quoted = end == Some('"');
        let mut text = String::new();
        while let Some(c) = self.next() {
            match c {
                _ if Some(c) == end => return Ok(text),
                '$' => {
                    let value = self.read_variable()?;
                    self.budget.spend(value.len())?;
                    text += &value;
                }
                '"' if !self.keeps_quotes => text += &self.read_until(Some('"'), escapes)?,
                '\'' if !self.keeps_quotes && !is_quoted => {
                    let (literal, rest) = self.rest.split_once('\'').ok_or("add the closing `'`")?;
                    text += literal;
                    self.rest = rest;
                }
                _ if c == self.escape && (!is_quoted || self.rest.starts_with(['"', '$', c])) => {
                    text.extend((escapes == Escapes::Keep).then_some(c));
                    text.extend(self.next());
                }
                _ => text.push(c),
            }
            if text.len() > VALUE_BYTES_MAX {
                return Err(format!("the value exceeds {} MiB; put it in a file", VALUE_BYTES_MAX >> 20));
            }
        }
        end.map_or(Ok(text), |end| Err(format!("add the closing `{end}`")))
    }

    fn read_variable(&mut self) -> Result<String, String> {
        let has_braces = self.skip('{');
        let name = self.read_name();
        if name.is_empty() {
            return if has_braces {
                Err("add a variable name after `${`".to_owned())
            } else {
                Ok("$".to_owned())
            };
        }
        let value = self.variables.get(name);
        if !has_braces || self.skip('}') {
            self.undefined.extend(value.is_none().then_some(name));
            return Ok(value.unwrap_or_default().to_owned());
        }
        if self.depth == NESTING_MAX {
            return Err(format!(
                "variables are nested more than {NESTING_MAX} deep; use an intermediate ARG"
            ));
        }
        self.depth += 1;
        let result = self.read_modifier(name, value);
        self.depth -= 1;
        result
    }

    fn read_name(&mut self) -> &'a str {
        let length = match self.rest.chars().next() {
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => Some(1),
            Some('0'..='9') => self.rest.find(|c: char| !c.is_ascii_digit()),
            _ => self.rest.find(|c: char| !c.is_alphanumeric() && c != '_'),
        };
        let (name, rest) = self.rest.split_at(length.unwrap_or(self.rest.len()));
        self.rest = rest;
        name
    }

    fn read_modifier(&mut self, name: &str, value: Option<&str>) -> Result<String, String> {
        let has_colon = self.skip(':');
        let value = value.filter(|value| !(has_colon && value.is_empty()));
        match self.next().ok_or("add the closing `}`")? {
            operator @ ('-' | '+' | '?') => {
                let word = self.read_until(Some('}'), Escapes::Remove)?;
                match (operator, value) {
                    ('-', None) | ('+', Some(_)) => Ok(word),
                    ('?', None) if word.is_empty() => {
                        Err(format!("{} has no value; set it with ARG and --build-arg", quote(name)))
                    }
                    ('?', None) => Err(format!("{} has no value: {}", quote(name), summarize(&word))),
                    _ => Ok(value.unwrap_or_default().to_owned()),
                }
            }
            operator @ ('#' | '%') if !has_colon => {
                let is_greedy = self.skip(operator);
                let mut pattern = self.read_pattern('}')?;
                let value = value.unwrap_or_default();
                if operator == '#' {
                    return self.trim_prefix(&pattern, value, is_greedy).map(str::to_owned);
                }
                pattern.reverse();
                let reversed: String = value.chars().rev().collect();
                Ok(self.trim_prefix(&pattern, &reversed, is_greedy)?.chars().rev().collect())
            }
            '/' if !has_colon => self.read_replacement(value.unwrap_or_default()),
            _ => {
                Err("unsupported modifier; use `:-`, `:+`, `:?`, `#`, `%` or `/`, or escape the `$`"
                    .to_owned())
            }
        }
    }

    /// Reads a wildcard pattern up to `end`. Returns one token per character, so that the pattern can be reversed to
    /// match suffixes.
    fn read_pattern(&mut self, end: char) -> Result<Vec<Token>, String> {
        let pattern = self.read_until(Some(end), Escapes::Keep)?;
        let mut tokens = Vec::new();
        let mut chars = pattern.chars();
        while let Some(c) = chars.next() {
            self.budget.spend(size_of::<Token>())?;
            tokens.push(match c {
                '*' => Token::Star { except: '\n' },
                '?' => Token::any_char_except('\n'),
                '\\' => Token::Literal(chars.next().unwrap_or(c).into()),
                _ => Token::Literal(c.into()),
            });
        }
        Ok(tokens)
    }

    fn read_replacement(&mut self, mut value: &str) -> Result<String, String> {
        let replaces_all = self.skip('/');
        let pattern = self.read_pattern('/')?;
        let replacement = self.read_until(Some('}'), Escapes::Keep)?;
        let mut result = String::new();
        loop {
            let length = self.match_ends(&pattern, value)?.pop();
            if let Some(length) = length {
                self.budget.spend(replacement.len())?;
                result += &replacement;
                value = &value[length..];
            }
            if value.is_empty() || length.is_some() && !replaces_all {
                return Ok(result + value);
            }
            if matches!(length, None | Some(0)) {
                let mut chars = value.chars();
                result.extend(chars.next());
                value = chars.as_str();
            }
        }
    }

    fn trim_prefix<'v>(&self, pattern: &[Token], value: &'v str, is_greedy: bool) -> Result<&'v str, String> {
        let ends = self.match_ends(pattern, value)?;
        let end = if is_greedy { ends.last() } else { ends.first() };
        Ok(&value[end.copied().unwrap_or(0)..])
    }

    fn match_ends(&self, pattern: &[Token], value: &str) -> Result<Vec<usize>, String> {
        let has_star = pattern.iter().any(|token| matches!(token, Token::Star { .. }));
        self.budget.spend(pattern.len().saturating_mul(if has_star { value.len() } else { 1 }))?;
        Ok(match_ends(pattern, value))
    }

    fn next(&mut self) -> Option<char> {
        self.rest.chars().next().inspect(|c| self.rest = &self.rest[c.len_utf8()..])
    }

    fn skip(&mut self, expected: char) -> bool {
        self.rest.strip_prefix(expected).inspect(|rest| self.rest = rest).is_some()
    }
}
