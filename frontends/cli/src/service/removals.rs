//! Warnings for `--*-rm` options that name something the service does not have. They are not errors, because Docker
//! accepts such options and scripts rely on exit code 0.

use std::fmt::Display;

/// Returns a warning for each value of a `--*-rm` option that is not set on the service.
pub fn removal_warnings<T: Display>(
    option: &str,
    requested: &[T],
    is_present: impl Fn(&T) -> bool,
) -> Vec<String> {
    let absent = requested.iter().filter(|requested| !is_present(requested));
    absent.map(|requested| format!("{option} {requested} has no effect: not set on the service")).collect()
}
