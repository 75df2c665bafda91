//! Traefik's provider constraints, such as ``Label(`tier`, `public`)``, which select services by their labels.

use super::Labels;
use super::syntax::{self, Expression};
use crate::Pattern;

/// Whether labels satisfy constraints. Empty constraints select every service.
///
/// # Errors
/// If the constraints are invalid, regardless of the labels.
pub fn satisfies(labels: &Labels, constraints: &str) -> Result<bool, String> {
    if constraints.is_empty() { Ok(true) } else { evaluate(&syntax::parse(constraints)?, labels) }
}

fn evaluate(expression: &Expression, labels: &Labels) -> Result<bool, String> {
    let evaluate_all = |operands: &[Expression]| {
        operands.iter().map(|it| evaluate(it, labels)).collect::<Result<Vec<_>, _>>()
    };
    match expression {
        Expression::Not(inner) => Ok(!evaluate(inner, labels)?),
        Expression::All(operands) => Ok(!evaluate_all(operands)?.contains(&false)),
        Expression::Any(operands) => Ok(evaluate_all(operands)?.contains(&true)),
        Expression::Call(name, arguments) => {
            let value = |key: &String| labels.get(key).map_or("", String::as_str);
            match (name.as_str(), &arguments[..]) {
                ("Label", [key, wanted]) => Ok(value(key) == wanted),
                ("LabelRegex", [key, pattern]) => Ok(Pattern::new(pattern)?.is_match(value(key))),
                _ => Err(format!("expected Label(`key`, `value`) or LabelRegex(`key`, `regex`), not {name}")),
            }
        }
    }
}
