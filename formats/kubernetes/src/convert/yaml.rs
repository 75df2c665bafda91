//! Writes YAML in block style.

use crate::json::Json;
use serde_json::Value;

/// Renders a mapping or a list as YAML, omitting null entries.
pub(super) fn render(value: &Value) -> String {
    let entries =
        value.entries().filter(|(_, it)| !it.is_null()).map(|(key, it)| (format!("{}:", quote(key)), it));
    let mut out = String::new();
    for (prefix, child) in entries.chain(value.items().iter().map(|it| ("-".to_owned(), it))) {
        let (header, body) = match child {
            Value::String(text) if fits_literal_block(text) => (" |".to_owned(), text.clone()),
            Value::String(text) => (format!(" {}", quote(text)), String::new()),
            _ => match render(child) {
                body if body.is_empty() => (format!(" {child}"), body),
                body => (String::new(), body),
            },
        };
        let mut lines = body.lines();
        let first = if header.is_empty() && prefix == "-" {
            format!(" {}", lines.next().unwrap_or_default())
        } else {
            header
        };
        out += &format!("{prefix}{first}\n");
        out.extend(lines.map(|line| if line.is_empty() { "\n".to_owned() } else { format!("  {line}\n") }));
    }
    out
}

/// Whether `text` can be written unchanged as a YAML literal block (`|`), without chomping or indentation indicators.
fn fits_literal_block(text: &str) -> bool {
    text.strip_suffix('\n').is_some_and(|it| !it.is_empty() && it == it.trim())
        && text.chars().all(|it| it.is_ascii_graphic() || " \t\n".contains(it))
}

fn quote(text: &str) -> String {
    let is_plain = text.starts_with(|it: char| it.is_ascii_alphabetic() || it == '/')
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-:=@".contains(it))
        && !text.ends_with(':')
        && !["true", "false", "null", "yes", "no", "on", "off", "y", "n"]
            .contains(&text.to_lowercase().as_str());
    if is_plain {
        return text.to_owned();
    }
    let escape = |it: char| {
        if it.is_alphanumeric() || (' '..='~').contains(&it) {
            it.to_string()
        } else {
            format!("\\U{:08x}", u32::from(it))
        }
    };
    Value::from(text).to_string().chars().map(escape).collect()
}
