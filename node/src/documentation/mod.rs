//! Tests that the documentation mentions only commands, options and output keys that exist. README.md and all pages in
//! `docs/` are compared with the binary's own command-line definition.

mod code;
mod commands;
mod first_command;
mod help;
mod keys;
mod links;

use rswarm_control::util::spelling::edit_distance;

/// The known word with the smallest edit distance.
fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a String>) -> &'a str {
    known.into_iter().min_by_key(|known| edit_distance(word, known)).map_or("", String::as_str)
}

#[test]
fn the_nearest_word_has_the_fewest_edits() {
    assert_eq!(nearest("Hostnaem", &["ID", "Hostname", "Name"].map(String::from)), "Hostname");
}
