//! Messages between the daemon and a shim.
#![no_main]

#[path = "../../../runtime/containers/shim/tests/hostile/mod.rs"]
mod hostile;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| hostile::line(bytes));
