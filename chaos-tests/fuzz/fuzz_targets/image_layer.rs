//! A layer of an image, as a registry or an archive contains it.
#![no_main]

fn run(bytes: &[u8]) {
    thread_local!(static DIR: tempfile::TempDir = tempfile::tempdir_in("/dev/shm").expect("a temp dir"));
    DIR.with(|dir| rswarm_containers::image::fuzz::layer(dir.path(), bytes));
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
