//! The flags between an instruction's keyword and its arguments.

use super::words;
use crate::diagnostic::{quote, unknown_value_message};
use crate::limits::FLAGS_MAX;

const BOOLEAN_FLAGS: [&str; 4] = ["--link", "--parents", "--keep-git-dir", "--unpack"];
const REPEATABLE_FLAGS: [&str; 3] = ["--mount", "--exclude", "--device"];

pub struct Flags(Vec<(&'static str, String)>);

impl Flags {
    /// Returns the flags and the arguments after them.
    pub fn parse<'a>(keyword: &str, text: &'a str, escape: char) -> Result<(Self, &'a str), String> {
        let known: &[&str] = match keyword {
            "FROM" => &["--platform"],
            "RUN" => &["--mount", "--network", "--security", "--device"],
            "COPY" => &["--from", "--chown", "--chmod", "--link", "--parents", "--exclude"],
            "ADD" => {
                &["--chown", "--chmod", "--link", "--exclude", "--checksum", "--keep-git-dir", "--unpack"]
            }
            "HEALTHCHECK" => &["--interval", "--timeout", "--start-period", "--start-interval", "--retries"],
            _ => &[],
        };
        let (written, arguments) = split(text, escape);
        if written.len() > FLAGS_MAX {
            return Err(format!("{keyword} has more than {FLAGS_MAX} flags; split the instruction"));
        }
        let mut flags = Self(Vec::new());
        for word in written.into_iter().map(|word| words::unquote(word, escape)) {
            let (name, value) = word.split_once('=').unwrap_or((&word, "true"));
            let Some(name) = known.iter().find(|known| **known == name) else {
                return Err(unknown_value_message(&format!("{keyword} flag"), name, known));
            };
            if !word.contains('=') && !BOOLEAN_FLAGS.contains(name) {
                let example = format!("{name}={}", words::split_first(arguments).0);
                return Err(format!("{name} needs `=` and a value; did you mean {}?", quote(&example)));
            }
            if flags.all(name).next().is_some() && !REPEATABLE_FLAGS.contains(name) {
                return Err(format!("{name} appears twice; remove one"));
            }
            flags.0.push((name, value.to_owned()));
        }
        Ok((flags, arguments))
    }

    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |flag| flag.0 == name).map(|flag| flag.1.as_str())
    }

    /// The value of a flag; empty if it is absent.
    pub fn text(&self, name: &'static str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    pub fn boolean(&self, name: &'static str) -> Result<Option<bool>, String> {
        self.all(name).next().map(words::parse_bool).transpose().map_err(|error| format!("{name}: {error}"))
    }
}

/// Separates the leading flags from the arguments.
pub fn split(mut text: &str, escape: char) -> (Vec<&str>, &str) {
    let mut flags = Vec::new();
    while text.starts_with("--") {
        let (word, rest) = words::split_word(text, escape);
        text = rest;
        if word == "--" {
            break;
        }
        flags.push(word);
    }
    (flags, text)
}
