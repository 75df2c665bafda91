//! User input in error messages: escaping, truncation and "did you mean" suggestions.

/// The longest word that is compared, in bytes.
const WORD_BYTES_MAX: usize = 64;

/// Escapes control characters and truncates the text, so that it is safe to print in a terminal.
pub fn sanitize_for_display(text: &str) -> String {
    text.escape_debug().take(80).collect()
}

/// `; did you mean …?` if the word looks like a typo of one of the known words, otherwise an empty string.
pub fn typo_hint<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    closest_word(word, known).map_or(String::new(), |known| format!("; did you mean `{known}`?"))
}

/// The known word that `word` looks like a typo of.
pub(crate) fn closest_word<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    let known = known.into_iter().filter(|known| known.len() <= WORD_BYTES_MAX);
    let closest = known.map(|known| (edit_distance(word, known), known)).min();
    let closest = closest.filter(|(edits, _)| *edits <= 1 + word.chars().count() / 3);
    closest.map(|(_, known)| known)
}

/// The Levenshtein distance between two words.
pub fn edit_distance(word: &str, other: &str) -> usize {
    let other: Vec<char> = other.chars().collect();
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (i, a) in word.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, b) in other.iter().enumerate() {
            let changed = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = changed.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_are_counted_in_both_directions() {
        for (one, other, count) in
            [("", "abc", 3), ("--replica", "--replicas", 1), ("Hostnaem", "Hostname", 2)]
        {
            assert_eq!(
                (edit_distance(one, other), edit_distance(other, one)),
                (count, count),
                "{one} {other}"
            );
        }
    }

    #[test]
    fn a_typo_is_recognized() {
        let known = ["image", "ports", "networks"];
        assert_eq!(typo_hint("imgae", known), "; did you mean `image`?");
        assert_eq!(typo_hint("port", known), "; did you mean `ports`?");
        assert_eq!(typo_hint("command", known), "");
        assert_eq!(typo_hint("x", []), "");
    }
}
