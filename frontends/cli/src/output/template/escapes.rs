//! Expands `\t` and `\n` outside the `{{ }}` actions of a Go template.

/// Expands `\t` and `\n` in a template, because the shell passes them through literally. Actions are left unchanged,
/// since their string literals have their own escapes.
pub fn expand_escapes(template: &str) -> String {
    let unescape = |text: &str| text.replace("\\t", "\t").replace("\\n", "\n");
    let mut expanded = String::new();
    let mut rest = template;
    while let Some(open) = rest.find("{{") {
        let (text, action) = rest.split_at(open);
        let (action, after) = action.split_at(action_length(action));
        expanded += &unescape(text);
        expanded += action;
        rest = after;
    }
    expanded + &unescape(rest)
}

/// The length of the action at the start of `text`. A string literal may contain `}}`.
fn action_length(text: &str) -> usize {
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match quote {
            None if text[at..].starts_with("}}") => return at + 2,
            None if matches!(c, '"' | '`') => quote = Some(c),
            Some('"') if c == '\\' => {
                chars.next();
            }
            Some(open) if c == open => quote = None,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_around_actions_changes() {
        for (template, expected) in [
            (r"{{.A}}\t{{.B}}\n", "{{.A}}\t{{.B}}\n"),
            (r#"\n{{"\n"}}\n"#, "\n{{\"\\n\"}}\n"),
            (r#"{{join .A "}}\n\""}}\t"#, "{{join .A \"}}\\n\\\"\"}}\t"),
            (r"{{.A", "{{.A"),
        ] {
            assert_eq!(expand_escapes(template), expected, "{template}");
        }
    }
}
