//! Describes a failed build: the Dockerfile line, the instruction, the last output and the exit code.

use super::text::{sanitize, truncate};
use crate::pb;

const SOURCE_LINES_MAX: usize = 12;
const SOURCE_WIDTH_MAX: usize = 200;

/// The Dockerfile of a build.
pub struct SourceFile<'a> {
    pub name: &'a str,
    pub text: &'a [u8],
}

impl SourceFile<'_> {
    /// Formats a diagnostic with its location, as in `Dockerfile:3: message`.
    pub fn locate(&self, diagnostic: &pb::BuildDiagnostic) -> String {
        match diagnostic.line {
            0 => diagnostic.message.clone(),
            line => format!("{}:{line}: {}", self.name, diagnostic.message),
        }
    }

    pub fn explain(&self, failure: &pb::BuildFailure) -> String {
        let mut lines = Vec::new();
        match failure.errors.len() {
            0 => lines.push("the build failed".to_owned()),
            1 => {}
            count => lines.push(format!("{} has {count} errors", self.name)),
        }
        for error in &failure.errors {
            lines.extend(self.locate(error).lines().map(sanitize));
            lines.extend(self.excerpt(error.line as usize, error.end_line.max(error.line) as usize));
        }
        if !failure.last_lines.is_empty() {
            lines.push("  Last output:".into());
        }
        for line in &failure.last_lines {
            // Keep only the text after the last carriage return, which is the final state of a progress bar.
            lines.push(format!("    {}", sanitize(line.trim_end().rsplit('\r').next().unwrap_or_default())));
        }
        lines.extend(failure.exit_code.map(|code| format!("  Exit code: {code}")));
        lines.join("\n")
    }

    fn excerpt(&self, first: usize, last: usize) -> Vec<String> {
        let text = String::from_utf8_lossy(self.text);
        let mut lines = (1..=last).zip(text.lines()).filter(|(number, _)| *number >= first);
        let render =
            |(number, line)| format!("{number:>5} | {}", truncate(&sanitize(line), SOURCE_WIDTH_MAX));
        let mut excerpt: Vec<_> = lines.by_ref().take(SOURCE_LINES_MAX).map(render).collect();
        excerpt.extend(lines.next().map(|_| "      | …".to_owned()));
        excerpt
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_failure_shows_the_instruction_its_output_and_its_exit_code() {
        let source = SourceFile { name: "Dockerfile", text: b"FROM a\r\nRUN make \\\r\n  all\r\nUSER b" };
        let failure = pb::BuildFailure {
            errors: vec![pb::BuildDiagnostic { line: 2, end_line: 3, message: "the command failed".into() }],
            exit_code: Some(2),
            last_lines: vec!["1%\r\x1b[31mno rule\r".into()],
        };
        expect![[r"
            Dockerfile:2: the command failed
                2 | RUN make \
                3 |   all
              Last output:
                no rule
              Exit code: 2"]]
        .assert_eq(&source.explain(&failure));
    }
}
