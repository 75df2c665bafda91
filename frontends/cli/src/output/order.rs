//! The order of names in lists.

use std::cmp::Ordering;

/// Natural sort order, which compares numbers by value: n2 comes before n10.
pub fn natural_cmp(one: &str, other: &str) -> Ordering {
    let split = |text: &str| {
        let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        text.split_at(digits).0.len()
    };
    // Listed names often share a long prefix. Skip it, but only up to its last non-digit, so that numbers are compared
    // whole.
    let common = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count();
    let start = one.as_bytes()[..common].iter().rposition(|it| it.is_ascii() && !it.is_ascii_digit());
    let mut a = &one[start.unwrap_or(0)..];
    let mut b = &other[start.unwrap_or(0)..];
    loop {
        let digits_a = split(a);
        let digits_b = split(b);
        let order = if digits_a > 0 && digits_b > 0 {
            let x = a[..digits_a].trim_start_matches('0');
            let y = b[..digits_b].trim_start_matches('0');
            let order = x.len().cmp(&y.len()).then_with(|| x.cmp(y));
            a = &a[digits_a..];
            b = &b[digits_b..];
            order
        } else {
            let mut rest_a = a.chars();
            let mut rest_b = b.chars();
            let order = match (rest_a.next(), rest_b.next()) {
                (None, None) => return one.cmp(other),
                (x, y) => x.cmp(&y),
            };
            a = rest_a.as_str();
            b = rest_b.as_str();
            order
        };
        if order.is_ne() {
            return order;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_sort_by_value() {
        let mut names = ["n10", "n2", "n1", "m", "n2b", "n02"];
        names.sort_by(|a, b| natural_cmp(a, b));
        assert_eq!(names, ["m", "n1", "n02", "n2", "n2b", "n10"]);
    }
}
