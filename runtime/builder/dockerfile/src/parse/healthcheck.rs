//! Converts a HEALTHCHECK instruction to its object in the image configuration.

use serde_json::{Value, json};

use super::flags::Flags;
use super::words;
use crate::diagnostic::quote;

const DURATIONS: [(&str, &str); 4] = [
    ("--interval", "Interval"),
    ("--timeout", "Timeout"),
    ("--start-period", "StartPeriod"),
    ("--start-interval", "StartInterval"),
];

pub fn parse(flags: &Flags, arguments: &str) -> Result<Value, String> {
    let (kind, command) = words::split_first(arguments);
    let test = match (kind.to_ascii_uppercase().as_str(), words::parse_json(command)?) {
        ("NONE", _) if command.is_empty() => return Ok(json!({ "Test": ["NONE"] })),
        ("NONE", _) => return Err("HEALTHCHECK NONE takes no arguments; remove them".to_owned()),
        ("CMD", Some(args)) if !args.is_empty() => json!([vec!["CMD".to_owned()], args].concat()),
        ("CMD", None) if !command.is_empty() => json!(["CMD-SHELL", command]),
        ("CMD", _) => return Err("HEALTHCHECK has no command; add one after CMD".to_owned()),
        _ => {
            let example =
                format!("CMD {}", arguments.trim_start_matches("CMD-SHELL").trim_start_matches("CMD"));
            return Err(format!("HEALTHCHECK needs CMD or NONE; did you mean {}?", quote(&example)));
        }
    };
    let mut check = json!({ "Test": test });
    for (flag, key) in DURATIONS {
        let text = flags.text(flag);
        match parse_nanoseconds(text) {
            Some(0) => {}
            Some(nanoseconds @ 1_000_000..) => check[key] = nanoseconds.into(),
            _ => {
                return Err(format!(
                    "invalid {flag} {}; use at least 1ms, with a unit, as in `30s`",
                    quote(text)
                ));
            }
        }
    }
    let retries = flags.text("--retries");
    match retries.parse::<i32>() {
        Ok(0) => {}
        Ok(count @ 1..) => check["Retries"] = count.into(),
        _ if retries.is_empty() => {}
        _ => return Err(format!("invalid --retries {}; use a number such as 3", quote(retries))),
    }
    Ok(check)
}

/// Parses a duration in Go's syntax, such as `1m30s`.
fn parse_nanoseconds(mut text: &str) -> Option<i64> {
    if text == "0" {
        return Some(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0.0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|c| !is_numeric(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        let scale = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return None,
        };
        total += number.parse::<f64>().ok()? * scale;
        text = rest;
    }
    (total < i64::MAX as f64).then_some(total.round() as i64)
}
