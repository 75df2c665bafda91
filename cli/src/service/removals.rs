//! Warnings about options that remove something a service does not have. Docker accepts such options, too, so
//! scripts rely on the exit code 0.

use std::fmt::Display;

/// Warnings about the values of an option that match nothing.
pub fn removal_warnings<T: Display>(option: &str, named: &[T], is_there: impl Fn(&T) -> bool) -> Vec<String> {
    let absent = named.iter().filter(|named| !is_there(named));
    absent.map(|named| format!("{option} {named} has no effect: not set on the service")).collect()
}
