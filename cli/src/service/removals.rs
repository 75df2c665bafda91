//! Warnings about options that remove something a service does not have. Docker accepts such options, too, so
//! scripts rely on the exit code 0.

use std::fmt::Display;

/// Warnings about the values of an option that match nothing.
pub fn removal_warnings<T: Display>(
    option: &str,
    requested: &[T],
    is_present: impl Fn(&T) -> bool,
) -> Vec<String> {
    let absent = requested.iter().filter(|requested| !is_present(requested));
    absent.map(|requested| format!("{option} {requested} has no effect: not set on the service")).collect()
}
