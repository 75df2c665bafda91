//! Quantities such as `500m`, `64Mi` and `1e3`.

use serde_json::Value;

const NANO: u128 = 1_000_000_000;
const DECIMAL_SUFFIXES: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
const BINARY_SUFFIXES: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

/// A quantity in billionths, such as nanocores. `None` if it is missing, invalid, negative or too large.
pub fn nanos(value: &Value) -> Option<u64> {
    parse(&to_text(value))?.try_into().ok()
}

/// A quantity in whole units, such as bytes, rounded up.
pub fn units(value: &Value) -> Option<u64> {
    parse(&to_text(value))?.div_ceil(NANO).try_into().ok()
}

/// The form in which Kubernetes stores a quantity: `0.5` becomes `500m`, and `1024Mi` becomes `1Gi`.
pub fn canonical(value: &Value) -> Option<String> {
    let text = to_text(value);
    let nanos = parse(&text)?;
    if nanos == 0 {
        return Some("0".to_owned());
    }
    let reduce = |mut number: u128, base: u128, steps_max: usize| {
        let mut steps = 0;
        while steps < steps_max && number.is_multiple_of(base) {
            number /= base;
            steps += 1;
        }
        (number, steps)
    };
    if text.ends_with('i') && nanos.is_multiple_of(NANO) && nanos >= 1024 * NANO {
        let (number, steps) = reduce(nanos / NANO, 1024, BINARY_SUFFIXES.len());
        return Some(format!("{number}{}", steps.checked_sub(1).map_or("", |at| BINARY_SUFFIXES[at])));
    }
    let (number, steps) = reduce(nanos, 1000, DECIMAL_SUFFIXES.len() - 1);
    let has_exponent = text.contains(['e', 'E']) && text.ends_with(|c: char| c.is_ascii_digit());
    Some(match steps as i32 * 3 - 9 {
        exponent if has_exponent && exponent != 0 => format!("{number}e{exponent}"),
        _ => format!("{number}{}", DECIMAL_SUFFIXES[steps]),
    })
}

/// Resolves an integer, or a percentage of `total` such as `25%`, to a count.
pub fn number_or_percentage(value: &Value, total: u32, rounds_up: bool) -> Option<u32> {
    let Some(text) = value.as_str() else { return value.as_u64()?.try_into().ok() };
    let hundredths = u64::from(text.strip_suffix('%')?.parse::<u32>().ok()?) * u64::from(total);
    (if rounds_up { hundredths.div_ceil(100) } else { hundredths / 100 }).try_into().ok()
}

fn to_text(value: &Value) -> String {
    match value {
        Value::Number(number) => number.to_string(),
        other => other.as_str().unwrap_or_default().trim().to_owned(),
    }
}

fn parse(text: &str) -> Option<u128> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, suffix) =
        text.split_at(text.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let position = |suffixes: &[&str]| suffixes.iter().position(|candidate| *candidate == suffix);
    let (digits, exponent) = match (position(&DECIMAL_SUFFIXES), position(&BINARY_SUFFIXES)) {
        (Some(steps), _) => (digits, steps as i32 * 3),
        (_, Some(steps)) => (digits.checked_mul(1024 << (10 * steps))?, 9),
        _ => (digits, i32::from(suffix.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?) + 9),
    };
    let exponent = exponent - i32::from(u8::try_from(fraction.len()).ok()?);
    let power = 10_u128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 { Some(digits.div_ceil(power)) } else { digits.checked_mul(power) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn quantities_have_a_value_and_a_canonical_form() {
        for (value, whole, stored) in [
            (json!(0.5), 1, "500m"),
            (json!("2000m"), 2, "2"),
            (json!("1.5Gi"), 1536 << 20, "1536Mi"),
            (json!("1024Mi"), 1 << 30, "1Gi"),
            (json!("1e3"), 1000, "1e3"),
            (json!(1000), 1000, "1k"),
        ] {
            assert_eq!((units(&value), canonical(&value).as_deref()), (Some(whole), Some(stored)));
        }
        assert_eq!(nanos(&json!("250m")), Some(250_000_000));
    }

    #[test]
    fn malformed_and_huge_quantities_are_rejected() {
        for text in ["", ".", "1GB", "1K", "-1", "1.2.3", "1e100", "999999999999999999999999Ei", "1é"] {
            assert_eq!(units(&json!(text)), None, "{text}");
        }
    }
}
