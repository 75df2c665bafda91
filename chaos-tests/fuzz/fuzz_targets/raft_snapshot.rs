//! A manager's snapshot file.
#![no_main]

fn run(bytes: &[u8]) {
    thread_local!(static DIR: tempfile::TempDir = tempfile::tempdir_in("/dev/shm").expect("a temp dir"));
    DIR.with(|dir| rswarm_raft::fuzz::snapshot(dir.path(), bytes));
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
