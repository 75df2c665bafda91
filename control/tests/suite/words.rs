//! The comments, messages and test names of the whole workspace name their subjects: client, node, task, packet.

use std::fs;
use std::path::{Path, PathBuf};

const FOLDERS: [&str; 15] = [
    "control",
    "raft",
    "netoverlay",
    "proto",
    "containers",
    "client",
    "formats",
    "cli",
    "docker-api",
    "gateway",
    "node",
    "bench",
    "packages",
    "chaos-tests",
    "fuzz",
];
/// Words that stand for a subject without a name at the beginning of a sentence.
const UNNAMED: [&str; 4] = ["Who", "Whom", "Whose", "Whoever"];

#[test]
fn comments_name_their_subjects() {
    let mut found = Vec::new();
    for (path, source) in sources() {
        found.extend(faults(&source).into_iter().map(|line| format!("{}:{line}", path.display())));
    }
    found.sort();
    assert!(found.is_empty(), "name the subject (client, node, task, …) in:\n{}", found.join("\n"));
}

#[test]
fn messages_and_functions_name_their_subjects() {
    let mut found = Vec::new();
    for (path, source) in sources().into_iter().filter(|(path, _)| !path.ends_with(file!())) {
        let lines = (1..).zip(source.lines()).filter(|(_, line)| is_unnamed(line));
        found.extend(lines.map(|(number, _)| format!("{}:{number}", path.display())));
    }
    found.sort();
    assert!(found.is_empty(), "name the subject (client, node, task, …) in:\n{}", found.join("\n"));
}

#[test]
fn only_the_beginnings_of_messages_and_names_are_searched() {
    for line in
        ["warn!(\"whoever asks waits\")", "\"Who has left\"", "fn what_is_sent_is_read()", "fn who_waits()"]
    {
        assert!(is_unnamed(line), "{line}");
    }
    for line in ["with(\"Who\", name)", "\"decides who may\"", "fn whole_lines()", "fn what(&self)"] {
        assert!(!is_unnamed(line), "{line}");
    }
}

/// Whether a text or a function's name in the line begins with a word that stands for its subject.
fn is_unnamed(line: &str) -> bool {
    let line = line.to_lowercase();
    let begins = |word: &str| line.contains(&format!("\"{word} ")) || line.contains(&format!("fn {word}_"));
    UNNAMED.iter().any(|word| begins(&word.to_lowercase()))
        || line.contains("fn what_")
        || line.contains("fn whatever_")
}

#[test]
fn only_comments_are_searched() {
    let source = [
        "/// Whose it is.",
        "/// A node. Who asks.",
        "/// Somebody",
        "/// Who asks.",
        "let text = \"Who\"; let kind = Whom::Node;",
        "//! What it does.",
        "//!",
        "//! What follows.",
        "// What is left. `Whom` is a type.",
    ];
    assert_eq!(faults(&source.join("\n")), [1, 2, 6]);
}

/// The sources of the whole workspace, with their paths.
pub fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace");
    let mut folders = FOLDERS.map(|folder| root.join(folder)).to_vec();
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder of the sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() && !path.ends_with("target") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = fs::read_to_string(&path).expect("a source");
                sources.push((path, source));
            }
        }
    }
    sources
}

/// The numbers of the lines in which a comment lacks a subject.
fn faults(source: &str) -> Vec<usize> {
    let mut faults = Vec::new();
    // The text of the previous line, if that is a comment too.
    let mut previous: Option<&str> = None;
    for (number, line) in (1..).zip(source.lines()) {
        let comment = line.trim_start().strip_prefix("//");
        let text = comment.map(|comment| comment.trim_start_matches(['/', '!']).trim());
        if let Some(text) = text {
            let goes_on = previous.is_some_and(|previous| !previous.is_empty() && !previous.ends_with('.'));
            let mut sentences = text.split(". ").skip(usize::from(goes_on));
            let is_doc = comment.is_some_and(|comment| comment.starts_with(['/', '!']));
            let begins_with_what = is_doc && previous.is_none() && first_word(text) == "What";
            if begins_with_what || sentences.any(|sentence| UNNAMED.contains(&first_word(sentence))) {
                faults.push(number);
            }
        }
        previous = text;
    }
    faults
}

fn first_word(sentence: &str) -> &str {
    sentence.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default()
}
