//! Splits the text of a template into tokens.

use super::SyntaxError;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    /// Literal text outside `{{ }}` actions.
    Text(String),
    Open,
    Close,
    Str(String),
    Int(i64),
    Float(f64),
    /// `.Name`, without the dot.
    Field(String),
    /// A single `.`
    Dot,
    /// `$` or `$name`, without the dollar.
    Variable(String),
    Word(String),
    Pipe,
    Comma,
    Declare,
    Assign,
    /// `(`
    LeftParen,
    /// `)`
    RightParen,
}

/// A token and its position, in bytes.
pub(super) type LocatedToken = (usize, Token);

/// Splits a template into tokens. Drops comments, and the whitespace next to trim markers (`{{-` and `-}}`).
pub(super) fn lex(source: &str) -> Result<Vec<LocatedToken>, SyntaxError> {
    let mut tokens = Vec::new();
    let mut at = 0;
    let mut trim = false;
    loop {
        let rest = &source[at..];
        let open = rest.find("{{");
        let mut text = &rest[..open.unwrap_or(rest.len())];
        if trim {
            text = text.trim_start();
        }
        let Some(open) = open else {
            push_text(&mut tokens, at, text);
            return Ok(tokens);
        };
        let mut inside = at + open + 2;
        if starts_with_trim_marker(&source[inside..]) {
            text = text.trim_end();
            inside += 1;
        }
        push_text(&mut tokens, at, text);
        (at, trim) = match skip_comment(source, inside)? {
            Some(end) => end,
            None => lex_action(source, inside, &mut tokens)?,
        };
    }
}

fn push_text(tokens: &mut Vec<LocatedToken>, at: usize, text: &str) {
    if !text.is_empty() {
        tokens.push((at, Token::Text(text.into())));
    }
}

/// Whether an opening delimiter is followed by the trim marker `- `.
fn starts_with_trim_marker(rest: &str) -> bool {
    rest.strip_prefix('-').is_some_and(|rest| rest.starts_with(char::is_whitespace))
}

/// Skips the comment at `at`, if any. Returns the offset after it, and whether it ends with a trim marker.
fn skip_comment(source: &str, at: usize) -> Result<Option<(usize, bool)>, SyntaxError> {
    let body = source[at..].trim_start();
    if !body.starts_with("/*") {
        return Ok(None);
    }
    let unclosed = || SyntaxError::new(source, at, "unclosed comment: expected */}}");
    let end = body.find("*/").ok_or_else(unclosed)?;
    let after = &body[end + 2..];
    let trimmed = after.trim_start();
    let marker = trimmed.len() < after.len() && trimmed.starts_with("-}}");
    let tail = if marker { &trimmed[3..] } else { after.strip_prefix("}}").ok_or_else(unclosed)? };
    Ok(Some((source.len() - tail.len(), marker)))
}

/// Tokenizes one `{{ … }}` action. Returns the offset after it, and whether it ends with a trim marker.
fn lex_action(
    source: &str,
    mut at: usize,
    tokens: &mut Vec<LocatedToken>,
) -> Result<(usize, bool), SyntaxError> {
    tokens.push((at, Token::Open));
    loop {
        let rest = &source[at..];
        let trimmed = rest.trim_start();
        if trimmed.len() < rest.len() && trimmed.starts_with("-}}") {
            tokens.push((at, Token::Close));
            return Ok((source.len() - trimmed.len() + 3, true));
        }
        at += rest.len() - trimmed.len();
        if trimmed.starts_with("}}") {
            tokens.push((at, Token::Close));
            return Ok((at + 2, false));
        }
        let (length, token) = lex_token(source, at)?;
        tokens.push((at, token));
        at += length;
    }
}

fn lex_token(source: &str, at: usize) -> Result<(usize, Token), SyntaxError> {
    let rest = &source[at..];
    let error = |reason: &str| Err(SyntaxError::new(source, at, reason));
    let name = |from: usize| {
        rest[from..].find(|c: char| !c.is_alphanumeric() && c != '_').map_or(rest.len(), |n| n + from)
    };
    let Some(first) = rest.chars().next() else { return error("unclosed action: expected }}") };
    Ok(match first {
        '|' => (1, Token::Pipe),
        ',' => (1, Token::Comma),
        '(' => (1, Token::LeftParen),
        ')' => (1, Token::RightParen),
        '=' => (1, Token::Assign),
        ':' if rest.starts_with(":=") => (2, Token::Declare),
        '"' => lex_quoted(source, at)?,
        '`' => match rest[1..].find('`') {
            Some(end) => (end + 2, Token::Str(rest[1..=end].into())),
            None => return error("unterminated raw quoted string"),
        },
        '\'' => {
            let mut chars = rest[1..].chars();
            match (chars.next(), chars.next()) {
                (Some(c), Some('\'')) if c != '\\' => (c.len_utf8() + 2, Token::Int(i64::from(u32::from(c)))),
                _ => return error("malformed character constant: expected 'x'"),
            }
        }
        '$' => (name(1), Token::Variable(rest[1..name(1)].into())),
        '.' if name(1) > 1 && !rest[1..].starts_with(|c: char| c.is_ascii_digit()) => {
            (name(1), Token::Field(rest[1..name(1)].into()))
        }
        '.' if name(1) == 1 => (1, Token::Dot),
        c if c.is_alphabetic() || c == '_' => (name(0), Token::Word(rest[..name(0)].into())),
        c if c.is_ascii_digit() || matches!(c, '-' | '+' | '.') => lex_number(source, at)?,
        c => return error(&format!("unexpected {c:?} in an action")),
    })
}

fn lex_number(source: &str, at: usize) -> Result<(usize, Token), SyntaxError> {
    let rest = &source[at..];
    let end = rest
        .char_indices()
        .find(|(index, c)| {
            !(c.is_alphanumeric() || matches!(c, '.' | '_') || (*index == 0 && matches!(c, '-' | '+')))
        })
        .map_or(rest.len(), |(index, _)| index);
    let digits = rest[..end].replace('_', "");
    let integer = match digits.strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(digits, 16).ok(),
        None => digits.parse().ok(),
    };
    let token = integer.map(Token::Int).or_else(|| digits.parse().ok().map(Token::Float));
    match token {
        Some(token) => Ok((end, token)),
        None => Err(SyntaxError::new(source, at, &format!("bad number {:?}", &rest[..end]))),
    }
}

fn lex_quoted(source: &str, at: usize) -> Result<(usize, Token), SyntaxError> {
    let mut text = String::new();
    let mut chars = source[at..].char_indices().skip(1);
    while let Some((index, c)) = chars.next() {
        match c {
            '"' => return Ok((index + 1, Token::Str(text))),
            '\n' => break,
            '\\' => text.push(match chars.next() {
                Some((_, 'n')) => '\n',
                Some((_, 't')) => '\t',
                Some((_, 'r')) => '\r',
                Some((_, c @ ('"' | '\\' | '\''))) => c,
                Some((_, c)) => {
                    return Err(SyntaxError::new(source, at, &format!("unknown escape sequence \\{c}")));
                }
                None => break,
            }),
            c => text.push(c),
        }
    }
    Err(SyntaxError::new(source, at, "unterminated quoted string"))
}
