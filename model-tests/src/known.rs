//! The violations that are known and not fixed yet, from `known-failures.txt`.

use crate::law::{Law, Violation};
use anyhow::{Result, bail};
use std::sync::LazyLock;

pub static KNOWN_FAILURES: LazyLock<Vec<KnownFailure>> = LazyLock::new(|| {
    let lines = include_str!("../known-failures.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| KnownFailure::parse(line).unwrap_or_else(|error| panic!("{line}: {error}"))).collect()
});

pub struct KnownFailure {
    /// The bug's ID, with a letter if it shows in several ways.
    pub id: &'static str,
    laws: Vec<Law>,
    /// The causes that it covers; all if there are none.
    causes: Vec<&'static str>,
    /// The verbs and options that must have acted on the object; `a/b` stands for either.
    words: Vec<&'static str>,
    /// A part of the violation's message.
    text: &'static str,
}

impl KnownFailure {
    /// The first entry that covers a violation.
    pub fn find(violation: &Violation) -> Option<&'static Self> {
        KNOWN_FAILURES.iter().find(|known| known.covers(violation))
    }

    fn covers(&self, violation: &Violation) -> bool {
        self.laws.contains(&violation.law)
            && (self.causes.is_empty() || self.causes.contains(&violation.cause.to_string().as_str()))
            && self.words.iter().all(|any_of| any_of.split('/').any(|word| violation.words.contains(word)))
            && violation.message.contains(self.text)
    }

    fn parse(line: &'static str) -> Result<Self> {
        let [id, laws, causes, words, text] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            bail!("an entry has five columns");
        };
        Ok(Self {
            id,
            laws: laws.split_whitespace().map(str::parse).collect::<Result<_>>()?,
            causes: causes.split_whitespace().collect(),
            words: words.split_whitespace().collect(),
            text,
        })
    }
}
