//! The global allocator, and the function with which idle threads return memory to the system.

use mimalloc::MiMalloc;
use std::ffi::{c_int, c_long};

/// `mi_option_purge_delay` in mimalloc.h.
const PURGE_DELAY_OPTION: c_int = 15;
/// How long free pages stay resident. The default of a second doubles the growth of a busy manager, because small
/// objects then move into pages that large buffers have dirtied.
const PURGE_DELAY_MS: c_long = 10;

/// mimalloc, because a manager's many threads allocate many small objects. With libc's allocator, especially in a
/// static build, allocation is a sixth of the Raft log's CPU cost. mimalloc is built without huge pages, which would
/// double the memory of an idle daemon.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

// SAFETY: mimalloc declares the functions like this, and any thread may call `mi_collect` at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// Tunes the allocator for a daemon. `MIMALLOC_PURGE_DELAY` takes precedence. Call this before starting threads.
pub fn configure() {
    // SAFETY: the option exists, and no other thread reads it yet.
    unsafe { mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY_MS) }
}

/// Returns to the system the memory that the calling thread has freed, and any left by threads that have exited.
pub fn release() {
    mi_collect(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// This process's private memory, in bytes.
    fn private_memory_bytes() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
    }

    #[test]
    fn a_thread_returns_the_memory_that_it_has_freed() {
        let objects: Vec<Vec<u8>> = (0..100_000).map(|_| vec![1; 1000]).collect();
        let full = private_memory_bytes();
        drop(objects);
        release();
        let empty = private_memory_bytes();
        assert!(full.saturating_sub(empty) > 64 * MIB, "{full} bytes before, {empty} after");
    }
}
