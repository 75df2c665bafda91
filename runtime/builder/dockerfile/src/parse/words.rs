//! Splits the arguments of an instruction into words, JSON strings or CSV fields.

use serde_json::Value;

use crate::diagnostic::quote;

/// Splits at the first whitespace, regardless of quotes.
pub fn split_first(text: &str) -> (&str, &str) {
    text.split_once(|c: char| c.is_ascii_whitespace())
        .map_or((text, ""), |(first, rest)| (first, rest.trim()))
}

/// Splits at the first whitespace that is neither quoted nor escaped. The word keeps its quotes.
pub fn split_word(text: &str, escape: char) -> (&str, &str) {
    let mut chars = text.char_indices();
    let mut open_quote = None;
    while let Some((at, c)) = chars.next() {
        match open_quote {
            None if c.is_whitespace() => return (&text[..at], text[at..].trim_start()),
            None if c == '"' || c == '\'' => open_quote = Some(c),
            None | Some('"') if c == escape => _ = chars.next(),
            Some(open) if c == open => open_quote = None,
            _ => {}
        }
    }
    (text, "")
}

pub fn split_words(mut text: &str, escape: char) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (word, rest) = split_word(text, escape);
        text = rest;
        (!word.is_empty()).then_some(word)
    })
}

/// Removes quotes and escape characters, but leaves variables.
pub fn unquote(word: &str, escape: char) -> String {
    let mut text = String::new();
    let mut chars = word.chars();
    let mut open_quote = None;
    while let Some(c) = chars.next() {
        match open_quote {
            None if c == '"' || c == '\'' => open_quote = Some(c),
            Some(open) if c == open => open_quote = None,
            _ if c == escape => text.extend(chars.next()),
            _ => text.push(c),
        }
    }
    text
}

/// Returns `None` if the text is not a JSON array, since a shell command can start with `[` too.
pub fn parse_json(text: &str) -> Result<Option<Vec<String>>, String> {
    let Ok(values) = serde_json::from_str::<Vec<Value>>(text) else { return Ok(None) };
    let strings = values.into_iter().map(|value| match value {
        Value::String(text) if text.contains('\0') => {
            Err("an argument contains `\\u0000`; remove it".to_owned())
        }
        Value::String(text) => Ok(Some(text)),
        _ => Err(format!(
            "the array can contain only strings; put {} in double quotes",
            quote(&value.to_string())
        )),
    });
    strings.collect()
}

/// A JSON array, or words separated by whitespace.
pub fn parse_list(text: &str) -> Result<Vec<String>, String> {
    Ok(parse_json(text)?.unwrap_or_else(|| text.split_ascii_whitespace().map(str::to_owned).collect()))
}

/// Splits one CSV record (RFC 4180) into its fields.
pub fn split_csv(text: &str) -> Result<Vec<String>, String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push(c),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(c),
        }
    }
    fields.push(field);
    if is_quoted { Err(format!("a quote in {} is not closed; add `\"`", quote(text))) } else { Ok(fields) }
}

pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(format!("invalid boolean {}; use `true` or `false`", quote(text))),
    }
}
