//! The process in benchmarked containers: it writes its start time to a file, and waits to be stopped.

use rustix::time::{ClockId, clock_gettime};
use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};
use tokio::signal::unix::{SignalKind, signal};

/// The hidden command: `rswarm bench-stamp DIRECTORY`.
pub const COMMAND_NAME: &str = "bench-stamp";

/// Nanoseconds since this machine booted; all its processes see the same clock.
pub fn boot_time_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

/// Runs the hidden command if this process was started with it. Call this first in `main`, because any earlier work
/// counts toward the measured start time.
pub fn dispatch() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    if args.next()? != COMMAND_NAME {
        return None;
    }
    let started_at = boot_time_ns();
    let Some(directory) = args.next() else {
        eprintln!("usage: rswarm {COMMAND_NAME} DIRECTORY");
        return Some(ExitCode::from(2));
    };
    if let Err(error) = write(Path::new(&directory), started_at) {
        eprintln!("Error: cannot write below {}: {error}", directory.display());
        return Some(ExitCode::FAILURE);
    }
    // Handle SIGTERM explicitly, because PID 1 of a container ignores signals that have no handler.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let stopped = runtime.and_then(|runtime| {
        runtime.block_on(async {
            signal(SignalKind::terminate())?.recv().await;
            Ok(())
        })
    });
    Some(if stopped.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Writes a temporary file and renames it, so that a reader never sees a partial write.
fn write(directory: &Path, started_at: u64) -> io::Result<()> {
    let part = directory.join("part");
    fs::write(&part, started_at.to_string())?;
    fs::rename(&part, directory.join("began"))
}

/// The start time of the process that writes to `directory`, or `None` if it has not started yet.
pub fn read(directory: &Path) -> Option<u64> {
    fs::read_to_string(directory.join("began")).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read(directory.path()), None);
        write(directory.path(), 1_234_567_890_123).unwrap();
        assert_eq!(read(directory.path()), Some(1_234_567_890_123));
        assert!(!directory.path().join("part").exists());
    }
}
