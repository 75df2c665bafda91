//! Templates of secrets and configs: text with expressions in double braces, as in Docker. Errors name the function
//! or the placeholder and show nothing else of the text, which may be secret.

use anyhow::{Context, Result, bail};
use rswarm_control::model::FileObjectKind;

/// Replaces each expression by its value.
///
/// # Errors
/// If an expression is unterminated or cannot be evaluated, or if the result exceeds the config size limit.
pub fn render_template(text: &str, value: impl Fn(&str) -> Result<String>) -> Result<String> {
    let max_bytes = FileObjectKind::Config.max_bytes();
    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        let (expression, after) = after.split_once("}}").context("unclosed `{{`: expected `}}`")?;
        filled.push_str(before);
        filled.push_str(&value(expression.trim())?);
        if filled.len() > max_bytes {
            bail!("the rendered template exceeds {max_bytes} bytes");
        }
        rest = after;
    }
    filled.push_str(rest);
    Ok(filled)
}

/// Parses an expression such as `env "HOME"` into its function and argument.
pub fn parse_call(expression: &str) -> Result<(&str, String)> {
    let (function, argument) = expression.split_once(char::is_whitespace).unwrap_or((expression, ""));
    let argument = argument.trim();
    let raw = argument.strip_prefix('`').and_then(|rest| rest.strip_suffix('`'));
    let quoted = || serde_json::from_str(argument).ok();
    match raw.map(str::to_owned).or_else(quoted) {
        Some(argument) => Ok((function, argument)),
        None => bail!("unknown template placeholder `{{{{{function}}}}}`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(text: &str) -> String {
        let value = |expression: &str| match expression {
            ".Node.Hostname" => Ok("n1".to_owned()),
            "large" => Ok("x".repeat(600_000)),
            _ => parse_call(expression).map(|(function, argument)| format!("<{function} of {argument}>")),
        };
        render_template(text, value).unwrap_or_else(|error| format!("{error:#}"))
    }

    #[test]
    fn expressions_are_replaced_and_unknown_ones_are_named() {
        for (text, expected) in [
            ("plain { } }}", "plain { } }}"),
            ("a {{.Node.Hostname}}-{{ .Node.Hostname }}", "a n1-n1"),
            (r#"{{env "A B"}}{{ secret `c"d` }}"#, r#"<env of A B><secret of c"d>"#),
            ("{{.Node.Colour}}", "unknown template placeholder `{{.Node.Colour}}`"),
            ("{{env HOME}}", "unknown template placeholder `{{env}}`"),
            ("hunter2 {{ hunter2", "unclosed `{{`: expected `}}`"),
            ("{{large}}{{large}}", "the rendered template exceeds 1023999 bytes"),
        ] {
            assert_eq!(filled(text), expected, "{text}");
        }
    }
}
