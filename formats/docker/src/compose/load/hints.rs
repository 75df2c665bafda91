//! Detects common typos that break a YAML file. A parser reports where it gave up, which is often not where the
//! mistake is.

use super::text::SyntaxError;

/// Identifies the typo that caused a parser error on a line, if it is a common one.
pub fn diagnose_typo(text: &str, line: usize) -> Option<SyntaxError> {
    let lines: Vec<&str> = text.lines().collect();
    let first = lines.iter().position(|line| !line.trim().is_empty())?;
    if lines[first].trim_start().starts_with("```") {
        let text = "the file begins with a Markdown code fence (```); remove the fence lines";
        return Some(SyntaxError::new(first + 1, text));
    }
    let index = line.clamp(1, lines.len()) - 1;
    let is_filled = |index: &usize| !lines[*index].trim().is_empty();
    let before = (0..index).rev().find(is_filled);
    let after = (index + 1..lines.len()).find(is_filled);
    let indented = before.into_iter().chain([index]).chain(after);
    let mut faults =
        indented.filter_map(|index| Some(SyntaxError::new(index + 1, indentation_hint(lines[index])?)));
    faults.next().or_else(|| {
        let mut entries = before.into_iter().chain([index]);
        entries.find_map(|index| Some(SyntaxError::new(index + 1, missing_space_hint(lines[index])?)))
    })
}

fn indentation_hint(line: &str) -> Option<&'static str> {
    let indentation = &line[..line.len() - line.trim_start().len()];
    if indentation.contains('\t') {
        Some("the line is indented with a tab; YAML allows only spaces")
    } else if has_non_yaml_whitespace(indentation) {
        Some("the line is indented with a character that only looks like a space; replace it with spaces")
    } else {
        None
    }
}

/// Suggests a fix if a key's colon is not followed by a regular space, as in `image:nginx`.
pub fn missing_space_hint(line: &str) -> Option<String> {
    let (key, value) = line.trim_start().split_once(':')?;
    let is_key = key.starts_with(|c: char| c.is_ascii_alphabetic())
        && key.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    let is_joined = value.starts_with(|c: char| !matches!(c, ' ' | '\t' | '/'));
    (is_key && is_joined)
        .then(|| format!("a space is missing after the colon; write `{key}: {}`", value.trim()))
}

/// Whether the text contains whitespace that YAML does not treat as a separator, such as a no-break space.
pub fn has_non_yaml_whitespace(text: &str) -> bool {
    text.chars().any(|c| c.is_whitespace() && !c.is_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_mistakes_are_named_with_their_lines() {
        for (text, line, found) in [
            ("a:\n\tb: 1\n", 2, Some((2, "a tab"))),
            ("a:\n\tb: 1\n\n  c: 1\n", 4, Some((2, "a tab"))),
            ("a:\n \u{a0}b: 1\n", 2, Some((2, "looks like a space"))),
            ("a: 1\n\tb: 1\n", 1, Some((2, "a tab"))),
            ("image:nginx\nports: []\n", 2, Some((1, "write `image: nginx`"))),
            ("image:\u{a0}nginx\nports: []\n", 2, Some((1, "write `image: nginx`"))),
            ("```yaml\na: 1\n```\n", 3, Some((1, "fence"))),
            ("a: http://x\nb\n", 2, None),
            ("", 1, None),
        ] {
            let fault = diagnose_typo(text, line);
            assert_eq!(fault.as_ref().map(|fault| fault.line), found.map(|(line, _)| line), "{text:?}");
            if let (Some(fault), Some((_, message))) = (fault, found) {
                assert!(fault.text.contains(message), "{fault:?}");
            }
        }
    }
}
