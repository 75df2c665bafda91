//! Comma-separated options, as in Docker's `--mount`.

/// Splits at commas according to RFC 4180: a field in double quotes may contain commas, and two double quotes
/// in it mean one.
///
/// # Errors
/// If a quote is not closed.
pub fn split_fields(text: &str) -> Result<Vec<String>, String> {
    let mut fields = vec![String::new()];
    let mut chars = text.chars().peekable();
    let mut is_quoted = false;
    while let Some(c) = chars.next() {
        let field = fields.last_mut().expect("`fields` is never empty");
        match c {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if is_quoted => is_quoted = false,
            '"' if field.is_empty() => is_quoted = true,
            ',' if !is_quoted => fields.push(String::new()),
            c => field.push(c),
        }
    }
    if is_quoted { Err(format!("unterminated quote in `{text}`")) } else { Ok(fields) }
}

/// Quotes a field so that [`split_fields`] reads it back unchanged.
pub fn quote(field: &str) -> String {
    if field.contains([',', '"']) { format!("\"{}\"", field.replace('"', "\"\"")) } else { field.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_in_quotes_may_hold_commas() {
        for (text, is) in [
            ("", &[""][..]),
            ("a=b,c", &["a=b", "c"]),
            ("a,\"b=c,d\",e", &["a", "b=c,d", "e"]),
            ("\"say \"\"hi\"\"\",", &["say \"hi\"", ""]),
            ("a\"b", &["a\"b"]),
        ] {
            assert_eq!(split_fields(text).expect(text), is);
        }
        assert!(split_fields("a,\"b").is_err());
    }
}
