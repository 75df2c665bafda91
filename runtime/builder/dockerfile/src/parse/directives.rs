//! The parser directives `syntax`, `escape` and `check`, which are comments at the top of a Dockerfile.

use std::collections::BTreeSet;

use crate::diagnostic::{Diagnostics, quote};
use crate::{Diagnostic, Lines};

pub struct Directives {
    pub escape: char,
    /// Whether warnings fail the build, as requested by `# check=error=true`.
    pub fails_on_warning: bool,
    /// The rules to skip, each with the line of its instruction, or 0 for the whole file.
    skipped: BTreeSet<(u32, String)>,
}

impl Directives {
    pub fn parse(text: &str) -> Result<Self, Vec<Diagnostic>> {
        let mut directives = Self { escape: '\\', fails_on_warning: false, skipped: BTreeSet::new() };
        let mut errors = Diagnostics::default();
        let mut seen = BTreeSet::new();
        let mut lines = (1..).zip(text.lines()).skip(usize::from(text.starts_with("#!"))).peekable();
        while let Some(&(number, line)) = lines.peek()
            && let Some((name, value)) = split_directive(line)
        {
            let result = match name {
                _ if !seen.insert(name) => Err(format!("the `{name}` directive appears twice; remove one")),
                "syntax" => check_frontend(value),
                "escape" => directives.set_escape(value),
                _ => directives.set_checks(0, value),
            };
            errors.record(Lines::single(number), result);
            lines.next();
        }
        let mut pending = None;
        for (number, line) in lines {
            if let Some(("check", value)) = split_directive(line) {
                pending = Some(value);
            } else if line.trim_start().starts_with(|c| c != '#')
                && let Some(value) = pending.take()
            {
                // Below the top of the file, a malformed directive is an ordinary comment.
                let _ = directives.set_checks(number, value);
            }
        }
        errors.fail_if_any().map(|()| directives)
    }

    pub fn skips(&self, rule: &str, lines: Lines) -> bool {
        [0, lines.first]
            .into_iter()
            .any(|line| [rule, "all"].into_iter().any(|rule| self.skipped.contains(&(line, rule.to_owned()))))
    }

    fn set_escape(&mut self, value: &str) -> Result<(), String> {
        self.escape = match value {
            "\\" => '\\',
            "`" => '`',
            _ => {
                return Err(format!(
                    "invalid escape character {}; use a backslash or a backtick",
                    quote(value)
                ));
            }
        };
        Ok(())
    }

    fn set_checks(&mut self, line: u32, value: &str) -> Result<(), String> {
        for option in value.split_terminator(';') {
            let invalid =
                || format!("invalid check option {}; use `skip=RULE,…` or `error=true`", quote(option));
            let (name, value) = option.split_once('=').ok_or_else(invalid)?;
            match name.trim() {
                "skip" => self.skipped.extend(value.split(',').map(|rule| (line, rule.trim().to_owned()))),
                "error" => self.fails_on_warning |= super::parse_bool(value.trim())? && line == 0,
                // Accepted and ignored, because this builder has no experimental lint rules.
                "experimental" => {}
                _ => return Err(invalid()),
            }
        }
        Ok(())
    }
}

fn split_directive(line: &str) -> Option<(&'static str, &str)> {
    let (name, value) = line.trim().strip_prefix('#')?.split_once('=')?;
    let name = ["syntax", "escape", "check"]
        .into_iter()
        .find(|directive| directive.eq_ignore_ascii_case(name.trim()))?;
    (!value.is_empty()).then_some((name, value.trim()))
}

/// Accepts every version of Docker's own frontend, from any mirror.
fn check_frontend(value: &str) -> Result<(), String> {
    let reference = value.split([' ', '@']).next().unwrap_or_default();
    match crate::path::file_name(reference).split(':').next() {
        Some("dockerfile" | "dockerfile-upstream" | "docker-dockerfile") => Ok(()),
        _ => {
            Err(format!("the frontend {} is not supported; use `# syntax=docker/dockerfile:1`", quote(value)))
        }
    }
}
