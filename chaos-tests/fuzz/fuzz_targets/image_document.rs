//! The manifest or the configuration of an image.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rswarm_containers::image::fuzz::document(bytes));
