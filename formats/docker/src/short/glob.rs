//! Patterns for names of images: `nginx:*`.

/// Whether the whole text matches the pattern. `*` matches any run of characters and `?` a single character; neither
/// matches `/`. `[a-z]` matches a character in the set, and `[^a-z]` a character outside the set.
pub fn matches(pattern: &str, text: &str) -> bool {
    let mut rest = pattern.chars();
    let Some(first) = rest.next() else { return text.is_empty() };
    let rest = rest.as_str();
    if first == '*' {
        let end = text.find('/').unwrap_or(text.len());
        return (0..=end).any(|at| text.is_char_boundary(at) && matches(rest, &text[at..]));
    }
    let mut chars = text.chars();
    let Some(c) = chars.next() else { return false };
    match (first, rest.split_once(']')) {
        ('?', _) => c != '/' && matches(rest, chars.as_str()),
        ('[', Some((set, rest))) => is_in_class(set, c) && matches(rest, chars.as_str()),
        _ => c == first && matches(rest, chars.as_str()),
    }
}

/// Whether a character is in a set such as `a-z_`.
fn is_in_class(set: &str, c: char) -> bool {
    let (is_negated, set) = set.strip_prefix('^').map_or((false, set), |set| (true, set));
    let set: Vec<char> = set.chars().collect();
    let range = set.windows(3).any(|range| range[1] == '-' && (range[0]..=range[2]).contains(&c));
    (range || set.contains(&c)) != is_negated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_docker() {
        for (pattern, text) in [
            ("nginx:*", "nginx:1.27"),
            ("*/demo", "rswarm/demo"),
            ("ngin?", "nginx"),
            ("web:[0-9].[^a]", "web:1.b"),
            ("*", ""),
        ] {
            assert!(matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in
            [("nginx", "nginx:1"), ("*", "a/b"), ("a?b", "a/b"), ("[a-c]", "d"), ("", "a"), ("a[", "ab")]
        {
            assert!(!matches(pattern, text), "{pattern} {text}");
        }
    }
}
