//! Wildcard patterns, as in Go's `filepath.Match`. Matching advances all candidate positions together and never
//! backtracks, so it takes O(pattern × text) time.

use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::str::Chars;

use crate::diagnostic::quote;

/// Whether the pattern has a `*`, `?` or `[` that is not escaped.
pub fn has_wildcards(pattern: &str) -> bool {
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' | '?' | '[' => return true,
            '\\' => _ = chars.next(),
            _ => {}
        }
    }
    false
}

/// Whether the pattern matches one path component. A malformed pattern matches nothing.
pub fn matches(pattern: &str, name: &str) -> bool {
    compile(pattern, false).is_ok_and(|tokens| match_ends(&tokens, name).last() == Some(&name.len()))
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    Literal(String),
    Class {
        is_negated: bool,
        ranges: Vec<RangeInclusive<char>>,
    },
    /// Matches any text that does not contain the character `except`.
    Star {
        except: char,
    },
    /// Any number of directories, each with its slash.
    Directories,
}

impl Token {
    /// Matches any text in a path, including slashes.
    pub const ANY_PATH: Self = Self::Star { except: '\0' };

    pub fn any_char_except(c: char) -> Self {
        Self::Class { is_negated: true, ranges: vec![c..=c] }
    }
}

/// Compiles a wildcard pattern into tokens. With `globstar`, `**` matches across directories.
pub(crate) fn compile(pattern: &str, globstar: bool) -> Result<Vec<Token>, String> {
    crate::path::validate(pattern)?;
    let invalid = |fix| format!("invalid pattern {}; {fix}", quote(pattern));
    let mut tokens = Vec::new();
    let mut chars = pattern.chars().peekable();
    while let Some(mut c) = chars.next() {
        match c {
            '*' if globstar && chars.next_if_eq(&'*').is_some() => {
                chars.next_if_eq(&'/');
                tokens.push(if chars.peek().is_some() { Token::Directories } else { Token::ANY_PATH });
            }
            '*' => tokens.push(Token::Star { except: '/' }),
            '?' => tokens.push(Token::any_char_except('/')),
            '[' => tokens.push(
                parse_class(&mut chars)
                    .ok_or_else(|| invalid("write a class as `[a-z]`, and a bracket as `[[]`"))?,
            ),
            _ => {
                if c == '\\' {
                    c = chars.next().ok_or_else(|| invalid("remove the trailing backslash"))?;
                }
                match tokens.last_mut() {
                    Some(Token::Literal(text)) => text.push(c),
                    _ => tokens.push(Token::Literal(c.into())),
                }
            }
        }
    }
    Ok(tokens)
}

/// The lengths of all prefixes of `text` that match, in ascending order.
pub(crate) fn match_ends(tokens: &[Token], text: &str) -> Vec<usize> {
    let mut ends = vec![0];
    for token in tokens {
        let Some(&first) = ends.first() else { break };
        match token {
            Token::Literal(literal) => {
                advance(&mut ends, |at| text[at..].starts_with(literal).then_some(literal.len()))
            }
            Token::Class { is_negated, ranges } => advance(&mut ends, |at| {
                let c = text[at..].chars().next()?;
                (ranges.iter().any(|range| range.contains(&c)) != *is_negated).then_some(c.len_utf8())
            }),
            Token::Star { except } => {
                for start in std::mem::take(&mut ends) {
                    if ends.last().is_none_or(|last| *last < start) {
                        let run = text[start..].char_indices().take_while(|(_, c)| c != except);
                        ends.push(start);
                        ends.extend(run.map(|(at, c)| start + at + c.len_utf8()));
                    }
                }
            }
            Token::Directories => {
                ends.extend(text[first..].match_indices('/').map(|(at, _)| first + at + 1));
                ends.sort();
                ends.dedup();
            }
        }
    }
    ends
}

fn advance(ends: &mut Vec<usize>, match_length: impl Fn(usize) -> Option<usize>) {
    ends.retain_mut(|end| match_length(*end).inspect(|length| *end += length).is_some());
}

fn parse_class(chars: &mut Peekable<Chars>) -> Option<Token> {
    let member = |chars: &mut Peekable<Chars>| match chars.next()? {
        '-' | ']' => None,
        '\\' => chars.next(),
        c => Some(c),
    };
    let is_negated = chars.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || chars.next_if_eq(&']').is_none() {
        let low = member(chars)?;
        let high = if chars.next_if_eq(&'-').is_some() { member(chars)? } else { low };
        ranges.push(low..=high);
    }
    Some(Token::Class { is_negated, ranges })
}
