//! A registry's request for credentials.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rswarm_containers::image::fuzz::challenge(bytes));
