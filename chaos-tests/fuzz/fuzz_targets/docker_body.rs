//! The JSON body of a request to Docker's API.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| rswarm_docker_api::fuzz::body(bytes));
