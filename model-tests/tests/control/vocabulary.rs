//! The sources use the standard terms of RFCs, Docker and Kubernetes, and not these private ones.

use std::fs;
use std::path::{Path, PathBuf};

const FOLDERS: &str = "chaos-tests control daemon formats frontends libs model-tests netoverlay node packages proto raft runtime";

/// Private terms that have no ordinary meaning here, each with its replacement.
const TERMS: &[(&str, &str)] = &[
    ("cure", "fix"),
    ("errand", "queued operation"),
    ("errands", "queued operations"),
    ("exists already", "already exists"),
    ("farewell", "shutdown grace period"),
    ("guests", "connections"),
    ("mend", "repair"),
    ("mended", "repaired"),
    ("neighbours", "peers"),
    ("overtaken", "superseded"),
    ("patience", "timeout"),
    ("setback", "failure"),
    ("shelf", "inventory"),
];

#[test]
fn sources_use_standard_terms() {
    let mut found = Vec::new();
    for (path, source) in sources().into_iter().filter(|(path, _)| !path.ends_with(file!())) {
        for (number, line) in (1..).zip(source.lines()) {
            let terms =
                private_terms(line).map(|(term, standard)| format!("write `{standard}`, not `{term}`"));
            found.extend(terms.map(|advice| format!("{}:{number}: {advice}", path.display())));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn terms_are_found_in_names_and_prose_but_not_inside_other_words() {
    for (line, count) in
        [("const ERRAND_MAX", 1), ("// It Exists Already.", 1), ("fn runErrand()", 1), ("errandless", 0)]
    {
        assert_eq!(private_terms(line).count(), count, "{line}");
    }
}

fn private_terms(line: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let mut words = " ".to_owned();
    let mut previous = ' ';
    for c in line.chars().chain([' ']) {
        if c.is_uppercase() && previous.is_lowercase() {
            words.push(' ');
        }
        words.push(if c.is_alphabetic() { c.to_ascii_lowercase() } else { ' ' });
        previous = c;
    }
    let is_word = move |term: &str| {
        words
            .match_indices(term)
            .any(|(at, _)| words[..at].ends_with(' ') && words[at + term.len()..].starts_with(' '))
    };
    TERMS.iter().copied().filter(move |(term, _)| is_word(term))
}

/// The sources of the whole workspace, with their paths.
pub fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace");
    let mut folders = FOLDERS.split_whitespace().map(|folder| root.join(folder)).collect::<Vec<_>>();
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
