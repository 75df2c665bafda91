//! Reports tests that cannot run on this machine. Rust's test harness counts a test that returns early as passed and
//! hides its output, so a skip is written past the harness: to the file `RSWARM_SKIP_LOG`, where `.ci/test` counts it,
//! or else to standard error.
//!
//! `RSWARM_ALLOW_SKIPS` turns skips into failures: `none` allows no skip, `environment` only those of
//! [`skip_optional!`], and `optional` also those of [`skip_missing_program!`].
//! Without the variable, any test may be skipped.

use std::fmt::Arguments;
use std::fs::File;
use std::io::Write as _;

/// Reports that the test lacks something that CI must have, such as root. The caller then returns.
#[macro_export]
macro_rules! skip {
    ($($reason:tt)+) => { $crate::report_skip($crate::Prerequisite::Required, format_args!($($reason)+)) };
}

/// Reports that the test lacks a third-party program or file, which `.ci/full` must have. The caller then returns.
#[macro_export]
macro_rules! skip_missing_program {
    ($($reason:tt)+) => { $crate::report_skip($crate::Prerequisite::Program, format_args!($($reason)+)) };
}

/// Reports that the test needs a kind of kernel or host that no single machine can be sure to be, such as one with
/// both cgroup versions. The caller then returns.
#[macro_export]
macro_rules! skip_optional {
    ($($reason:tt)+) => { $crate::report_skip($crate::Prerequisite::Optional, format_args!($($reason)+)) };
}

/// What a skipped test lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prerequisite {
    /// See [`skip!`].
    Required,
    /// See [`skip_missing_program!`].
    Program,
    /// See [`skip_optional!`].
    Optional,
}

/// Records that the current test is skipped.
///
/// # Panics
///
/// If `RSWARM_ALLOW_SKIPS` does not allow this skip.
#[track_caller]
pub fn report_skip(missing: Prerequisite, reason: Arguments<'_>) {
    let setting = std::env::var("RSWARM_ALLOW_SKIPS").ok();
    assert!(is_allowed(missing, setting.as_deref()), "RSWARM_ALLOW_SKIPS forbids this skip: {reason}");

    let line = format!("skipped: {}: {reason}\n", current_test());
    let written = match std::env::var_os("RSWARM_SKIP_LOG") {
        Some(path) => {
            File::options().append(true).open(path).and_then(|mut log| log.write_all(line.as_bytes()))
        }
        None => write!(std::io::stderr(), "\n{line}"),
    };
    written.expect("the skip can be recorded");
}

/// nextest names the test in variables, and libtest in its thread.
fn current_test() -> String {
    match (std::env::var("NEXTEST_BINARY_ID"), std::env::var("NEXTEST_TEST_NAME")) {
        (Ok(binary), Ok(test)) => format!("{binary} {test}"),
        _ => std::thread::current().name().unwrap_or("a test").to_owned(),
    }
}

fn is_allowed(missing: Prerequisite, setting: Option<&str>) -> bool {
    match setting {
        None => true,
        Some("optional") => missing != Prerequisite::Required,
        Some("environment") => missing == Prerequisite::Optional,
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Prerequisite::{Optional, Program, Required};
    use super::is_allowed;

    #[test]
    fn the_setting_decides_which_skips_fail() {
        for (setting, allowed) in [
            (None, [true, true, true]),
            (Some("optional"), [false, true, true]),
            (Some("environment"), [false, false, true]),
            (Some("none"), [false, false, false]),
            (Some("misspelled"), [false, false, false]),
        ] {
            assert_eq!([Required, Program, Optional].map(|missing| is_allowed(missing, setting)), allowed);
        }
    }
}
