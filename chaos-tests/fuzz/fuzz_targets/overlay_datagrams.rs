//! Datagrams from another node on the overlay.
#![no_main]

#[path = "../../../netoverlay/tests/hostile/mod.rs"]
#[allow(dead_code, reason = "each target uses one function")]
mod hostile;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| hostile::datagrams(bytes));
