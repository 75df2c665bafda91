//! The template language of `--format`: the subset of Go's text/template that applies to values without methods.

mod escapes;
mod eval;
mod format;
mod functions;
mod lex;
mod parse;

pub use escapes::expand_escapes;

use super::value::Value;
use std::fmt;

/// A parsed template.
#[derive(Clone, Debug)]
pub struct Template {
    source: String,
    tree: parse::SyntaxTree,
}

/// An error in the syntax of a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("template parsing error: template: :{position}: {reason}")]
pub struct SyntaxError {
    position: Position,
    reason: String,
}

/// An error from executing a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("template parsing error: template: :{position}: executing \"\" at <{expression}>: {reason}")]
pub struct ExecError {
    position: Position,
    expression: String,
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    line: usize,
    byte_offset: usize,
}

impl Position {
    fn from_offset(source: &str, at: usize) -> Self {
        let before = &source.as_bytes()[..at.min(source.len())];
        let start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        Self {
            line: before.iter().filter(|byte| **byte == b'\n').count() + 1,
            byte_offset: before.len() - start,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.byte_offset)
    }
}

impl SyntaxError {
    fn new(source: &str, at: usize, reason: &str) -> Self {
        Self { position: Position::from_offset(source, at), reason: reason.into() }
    }
}

impl ExecError {
    fn new(source: &str, at: usize, expression: &str, reason: &str) -> Self {
        Self {
            position: Position::from_offset(source, at),
            expression: expression.into(),
            reason: reason.into(),
        }
    }
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// If the text is not a template.
    pub fn parse(source: &str) -> Result<Self, SyntaxError> {
        Ok(Self { source: source.into(), tree: parse::parse(source)? })
    }

    /// Renders the template with `value`.
    ///
    /// # Errors
    /// If the template refers to something that the value does not have.
    pub fn render(&self, value: &Value) -> Result<String, ExecError> {
        self.run(value, false)
    }

    /// Renders the header of a table whose rows use this template. String functions have no effect in it.
    ///
    /// # Errors
    /// If the template refers to something that the headings do not have.
    pub fn render_header(&self, headings: &Value) -> Result<String, ExecError> {
        self.run(headings, true)
    }

    fn run(&self, value: &Value, heading: bool) -> Result<String, ExecError> {
        let out = String::new();
        let variables = Vec::new();
        let mut run = eval::Evaluator {
            source: &self.source,
            tree: &self.tree,
            out,
            is_header: heading,
            variables,
            call_depth: 0,
        };
        run.eval_main(value)?;
        Ok(run.out)
    }
}
