//! Messages between a node and the leader.
#![no_main]

#[path = "../../../proto/tests/hostile/mod.rs"]
#[allow(dead_code, reason = "each target uses one function")]
mod hostile;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| hostile::session(bytes));
