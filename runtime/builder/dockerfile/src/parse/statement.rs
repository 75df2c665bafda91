//! Groups lines into statements: drops comments, joins continuation lines, and reads heredocs.

use std::str::SplitInclusive;

use super::{flags, words};
use crate::Lines;
use crate::diagnostic::quote;

/// The text of one instruction.
#[derive(Default)]
pub struct Statement {
    pub lines: Lines,
    pub text: String,
    pub heredocs: Vec<Heredoc>,
    /// The delimiter of a heredoc that reaches the end of the file.
    pub unterminated: Option<String>,
}

#[derive(Clone)]
pub struct Heredoc {
    /// The delimiter, without quotes.
    pub name: String,
    /// The lines as they were written.
    pub body: String,
    pub expands_variables: bool,
    strips_tabs: bool,
}

impl Heredoc {
    pub fn content(&self) -> String {
        self.body.split_inclusive('\n').map(|line| self.strip_tabs(line)).collect()
    }

    /// The name of the file that the heredoc becomes.
    pub fn file_name(&self) -> Result<&str, String> {
        match crate::path::file_name(&self.name) {
            "" | "." | ".." => {
                Err(format!("the delimiter {} is not a file name; use `EOF`", quote(&self.name)))
            }
            name => crate::path::validate(name).map(|()| name),
        }
    }

    /// Restores the source text of a line and its heredocs.
    pub fn join(line: &str, heredocs: &[Self]) -> String {
        heredocs.iter().fold(line.to_owned(), |text, heredoc| text + "\n" + &heredoc.body + &heredoc.name)
    }

    /// Separates a line into redirections such as `<<EOF`, and the other words.
    pub fn extract(line: &str) -> (Vec<Self>, Vec<&str>) {
        let mut heredocs = Vec::new();
        let mut other_words = Vec::new();
        let mut words = words::split_words(line, '\\');
        let mut in_arithmetic = false;
        while let Some(word) = words.next() {
            let operand = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<");
            let Some(operand) = operand.filter(|operand| !operand.contains('<') && !in_arithmetic) else {
                in_arithmetic = (in_arithmetic || word.contains("$((")) && !word.contains("))");
                other_words.push(word);
                continue;
            };
            let delimiter = match operand.strip_prefix('-').unwrap_or(operand) {
                "" => words.next().unwrap_or_default(),
                delimiter => delimiter,
            };
            match words::unquote(delimiter, '\\') {
                name if name.is_empty() => other_words.push(word),
                name => heredocs.push(Self {
                    name,
                    body: String::new(),
                    expands_variables: !delimiter.contains(['"', '\'']),
                    strips_tabs: operand.starts_with('-'),
                }),
            }
        }
        (heredocs, other_words)
    }

    fn strip_tabs<'a>(&self, line: &'a str) -> &'a str {
        if self.strips_tabs { line.trim_start_matches('\t') } else { line }
    }
}

pub struct Reader<'a> {
    lines: SplitInclusive<'a, char>,
    number: u32,
    escape: char,
}

impl<'a> Reader<'a> {
    pub fn new(text: &'a str, escape: char) -> Self {
        Self { lines: text.split_inclusive('\n'), number: 0, escape }
    }

    fn next_line(&mut self) -> Option<&'a str> {
        self.lines.next().inspect(|_| self.number += 1)
    }

    fn read_body(&mut self, heredoc: &mut Heredoc) -> Option<()> {
        loop {
            let line = self.next_line()?;
            if heredoc.strip_tabs(line).trim_end_matches(['\r', '\n']) == heredoc.name {
                return Some(());
            }
            heredoc.body += line;
        }
    }

    fn find_heredocs(&self, text: &str) -> Vec<Heredoc> {
        let (keyword, rest) = match words::split_first(text) {
            (keyword, rest) if keyword.eq_ignore_ascii_case("ONBUILD") => words::split_first(rest),
            parts => parts,
        };
        let (_, arguments) = flags::split(rest, self.escape);
        let is_allowed = matches!(keyword.to_ascii_uppercase().as_str(), "RUN" | "COPY" | "ADD");
        if is_allowed && words::parse_json(arguments) == Ok(None) {
            Heredoc::extract(arguments).0
        } else {
            Vec::new()
        }
    }
}

impl Iterator for Reader<'_> {
    type Item = Statement;

    fn next(&mut self) -> Option<Statement> {
        let mut statement = Statement::default();
        while let Some(line) = self.next_line() {
            if matches!(line.trim_start().chars().next(), None | Some('#')) {
                continue;
            }
            if statement.text.is_empty() {
                statement.lines.first = self.number;
            }
            statement.lines.last = self.number;
            let continued =
                line.trim_ascii_end().strip_suffix(self.escape).filter(|start| !start.ends_with(self.escape));
            statement.text += continued.unwrap_or(line);
            if continued.is_none() {
                break;
            }
        }
        statement.text = statement.text.trim().to_owned();
        for mut heredoc in self.find_heredocs(&statement.text) {
            if self.read_body(&mut heredoc).is_none() {
                statement.unterminated = Some(heredoc.name);
                break;
            }
            statement.lines.last = self.number;
            statement.heredocs.push(heredoc);
        }
        (!statement.text.is_empty()).then_some(statement)
    }
}
