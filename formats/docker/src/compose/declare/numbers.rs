//! Detects YAML scalars that Docker would reformat as numbers, but that rswarm keeps as written.

/// Returns an unquoted scalar as Docker's YAML library would reformat it, if it parses as a number and the result
/// differs: `288` for `0440`, `1.5` for `1.50`.
pub(super) fn reformat_like_docker(text: &str) -> Option<String> {
    let stripped = text.replace('_', "");
    if !stripped.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let (sign, digits) = match stripped.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", stripped.strip_prefix('+').unwrap_or(&stripped)),
    };
    let based = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let integer = based.into_iter().find_map(|(prefix, radix)| {
        let digits = digits
            .strip_prefix(prefix)
            .filter(|digits| digits.starts_with(|c: char| c.is_ascii_hexdigit()))?;
        u64::from_str_radix(digits, radix).ok()
    });
    let is_decimal = digits.chars().all(|c| c.is_ascii_digit() || ".eE+-".contains(c));
    let number = match integer.or_else(|| digits.parse().ok()) {
        Some(integer) => integer.to_string(),
        None if is_decimal => digits.parse::<f64>().ok().filter(|number| number.is_finite())?.to_string(),
        None => return None,
    };
    Some(format!("{sign}{number}")).filter(|other| other != text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_docker_reformats_are_detected() {
        for (text, docker) in [
            ("0440", Some("288")),
            ("0o440", Some("288")),
            ("007", Some("7")),
            ("1_000", Some("1000")),
            ("1.50", Some("1.5")),
            ("3.10", Some("3.1")),
            ("1e3", Some("1000")),
            ("0x10", Some("16")),
            ("0", None),
            ("10", None),
            ("-5", None),
            ("1.5", None),
            ("1.2.3", None),
            ("08:00", None),
            ("10m", None),
            ("yes", None),
            ("inf", None),
            ("", None),
            ("-", None),
        ] {
            assert_eq!(reformat_like_docker(text).as_deref(), docker, "{text}");
        }
    }
}
