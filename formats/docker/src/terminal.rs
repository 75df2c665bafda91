//! Makes untrusted text safe for terminals, in the CLI's output and in the messages that Docker's clients print.

/// Replaces control characters (except newlines and tabs) and bidirectional controls with escapes such as `\u001b`.
pub fn escape(text: &str) -> String {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.to_owned();
    }
    let mut safe = String::with_capacity(text.len());
    text.chars().for_each(|c| push_escaped(&mut safe, c));
    safe
}

/// Appends one character, escaped as in [`escape`].
pub fn push_escaped(safe: &mut String, c: char) {
    let is_bidi = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if is_bidi || c.is_control() && !matches!(c, '\n' | '\t') {
        safe.push_str(&format!("\\u{:04x}", u32::from(c)));
    } else {
        safe.push(c);
    }
}
