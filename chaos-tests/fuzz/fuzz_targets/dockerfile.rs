//! A Dockerfile or a `.dockerignore` file.
#![no_main]

#[path = "../../../runtime/builder/dockerfile/tests/suite/invariants.rs"]
mod invariants;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| invariants::check(bytes));
