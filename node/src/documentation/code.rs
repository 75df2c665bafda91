//! Extracts code blocks and code spans from the documentation pages.

use std::fs;
use std::path::{Path, PathBuf};

/// A line of a script, or a code span.
#[derive(Debug, PartialEq)]
pub struct Code {
    /// The page and line number.
    pub location: String,
    pub text: String,
    /// Whether a reader may paste the text into a shell.
    pub is_script: bool,
}

/// The workspace root directory.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

/// All files with this extension in a directory, recursively.
pub fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the relative path and the text of every documentation page, including the README.
pub fn pages() -> Vec<(String, String)> {
    let mut paths = files(&root().join("docs"), "md");
    paths.push(root().join("README.md"));
    let page = |path: &PathBuf| {
        let name = path.strip_prefix(root()).expect("a page of the workspace").display().to_string();
        (name, fs::read_to_string(path).expect("a page"))
    };
    paths.iter().map(page).collect()
}

/// Extracts the shell commands and inline code spans from a Markdown page.
pub fn extract(page: &str, text: &str) -> Vec<Code> {
    let mut snippets = Vec::new();
    let mut language: Option<&str> = None;
    // The start of a command that continues on the next line.
    let mut continued = String::new();
    for (number, line) in (1..).zip(text.lines()) {
        let code = |text: &str, is_script| Code {
            location: format!("{page}:{number}"),
            text: text.into(),
            is_script,
        };
        if let Some(opened) = line.strip_prefix("```") {
            language = if language.is_none() { Some(opened) } else { None };
        } else if let Some(line) = shell_input(language, line, !continued.is_empty()) {
            match line.strip_suffix('\\') {
                Some(beginning) => continued.push_str(beginning),
                None => snippets.push(code(&(std::mem::take(&mut continued) + line), true)),
            }
        } else {
            snippets.extend(line.split('`').skip(1).step_by(2).map(|span| code(span, false)));
        }
    }
    snippets
}

/// The part of a line that a reader types: all of it in a script, and what follows the prompt in a transcript.
fn shell_input<'a>(language: Option<&str>, line: &'a str, is_continued: bool) -> Option<&'a str> {
    match language? {
        "sh" => Some(line),
        "console" if is_continued => Some(line),
        "console" => {
            let (node, command) = line.split_once("$ ")?;
            node.chars().all(char::is_alphanumeric).then_some(command)
        }
        _ => None,
    }
}

#[test]
fn scripts_and_spans_are_found() {
    let page =
        "Run `a` and `b --c`.\n```sh\nd \\\n  e\nf `g`\n```\n```\nsee `h`\n```\n```console\nn2$ i\nj\n```\n";
    let found = extract("page", page);
    let found: Vec<_> =
        found.iter().map(|code| (&code.location[5..], code.text.as_str(), code.is_script)).collect();
    let expected = [
        ("1", "a", false),
        ("1", "b --c", false),
        ("4", "d   e", true),
        ("5", "f `g`", true),
        ("8", "h", false),
        ("11", "i", true),
    ];
    assert_eq!(found, expected);
}
